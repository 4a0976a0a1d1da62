//! Sends registrations to a member's agent API, and finds what an earlier run has left at another address.

use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::causes;
use super::definitions::Registration;
use crate::client::Failure;

/// A member's Consul port.
pub struct Agent {
    pub client: reqwest::Client,
    pub url: String,
    pub token: Option<String>,
}

/// What became of a registration.
pub enum Outcome {
    Registered,
    /// It is not registered, for this reason.
    Refused(String),
    /// It is registered, but the host has its ID on several nodes.
    Ambiguous,
}

fn escaped(text: &str) -> String {
    String::from_iter(text.bytes().map(|byte| format!("%{byte:02X}")))
}

fn reason(status: StatusCode, text: &str) -> String {
    format!("status {}: {}", status.as_u16(), text.trim())
}

impl Agent {
    fn failure(&self, why: &str) -> Failure {
        Failure::unreachable(format!("{}: {why}; running the command again is safe", self.url))
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Result<(StatusCode, String), Failure> {
        let url = format!("{}/v1/agent/{path}", self.url.trim_end_matches('/'));
        let mut request = self.client.request(method, url).body(body);
        if let Some(token) = &self.token {
            request = request.header("X-Consul-Token", token);
        }
        let failed = |error| self.failure(&causes(&error));
        let response = request.send().await.map_err(failed)?;
        Ok((response.status(), response.text().await.map_err(failed)?))
    }

    async fn get(&self, path: &str) -> Result<(StatusCode, String), Failure> {
        self.call(Method::GET, path, String::new()).await
    }

    /// Whether an instance has the address of the connection, and `address` is another. Unlike one with an address of
    /// its own, it cannot be a working instance of another host behind the same load balancer.
    async fn is_misplaced(&self, id: &str, address: &str) -> Result<bool, Failure> {
        let (status, text) = self.get(&format!("service/{id}")).await?;
        let has_no_address = serde_json::from_str::<Value>(&text).is_ok_and(|old| old["Address"] == "");
        Ok(status.is_success()
            && has_no_address
            && self
                .get(&format!("service/{id}?node={}", escaped(address)))
                .await?
                .0
                == StatusCode::NOT_FOUND)
    }

    /// Fails if the member does not respond.
    pub async fn register(&self, registration: &Registration) -> Result<Outcome, Failure> {
        let body = registration.body.to_string();
        let Some(id) = registration.service.as_deref().map(escaped) else {
            let (status, text) = self.call(Method::PUT, "check/register", body).await?;
            return Ok(if status.is_success() {
                Outcome::Registered
            } else {
                Outcome::Refused(reason(status, &text))
            });
        };
        let mut consequence = "";
        if let Some(address) = registration.body["address"]
            .as_str()
            .filter(|text| !text.is_empty())
            && self.is_misplaced(&id, address).await?
        {
            let path = format!("service/deregister/{id}");
            let (status, text) = self.call(Method::PUT, &path, String::new()).await?;
            if !status.is_success() {
                return Ok(Outcome::Refused(reason(status, &text)));
            }
            consequence = "; its instance at the former address was removed";
        }
        let (status, text) = self
            .call(Method::PUT, "service/register?replace-existing-checks=true", body)
            .await?;
        if status == StatusCode::NOT_FOUND {
            return Err(Failure::refused(format!(
                "{} is not a Consul port; see --listen-consul-urls",
                self.url
            )));
        } else if !status.is_success() {
            return Ok(Outcome::Refused(reason(status, &text) + consequence));
        }
        // The user need not have the permission to read it.
        match self.get(&format!("service/{id}")).await? {
            (StatusCode::CONFLICT, _) => Ok(Outcome::Ambiguous),
            (status, text) if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Err(self.failure(&reason(status, &text)))
            }
            _ => Ok(Outcome::Registered),
        }
    }
}
