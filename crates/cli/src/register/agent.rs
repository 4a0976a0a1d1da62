//! Sends registrations to a member's agent API, and finds what an earlier run has left at another address.

use reqwest::{Method, Response, StatusCode};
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

    async fn send(&self, method: Method, path: &str, body: String) -> Result<Response, Failure> {
        let url = format!("{}/v1/agent/{path}", self.url.trim_end_matches('/'));
        let mut request = self.client.request(method, url).body(body);
        if let Some(token) = &self.token {
            request = request.header("X-Consul-Token", token.as_bytes());
        }
        request
            .send()
            .await
            .map_err(|error| self.failure(&causes(&error)))
    }

    async fn text(&self, response: Response) -> Result<String, Failure> {
        response
            .text()
            .await
            .map_err(|error| self.failure(&causes(&error)))
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Result<(StatusCode, String), Failure> {
        let response = self.send(method, path, body).await?;
        Ok((response.status(), self.text(response).await?))
    }

    async fn get(&self, path: &str) -> Result<(StatusCode, String), Failure> {
        self.call(Method::GET, path, String::new()).await
    }

    /// The node of an instance that has the address of the connection; empty if the member is too old to name it.
    /// Unlike an instance with an address of its own, it cannot be another host's behind the same load balancer.
    async fn node_without_address(&self, path: &str) -> Result<Option<String>, Failure> {
        let response = self.send(Method::GET, path, String::new()).await?;
        let node = response
            .headers()
            .get("x-quorate-node")
            .and_then(|node| node.to_str().ok());
        let node = node.unwrap_or_default().to_owned();
        let instance = serde_json::from_str::<Value>(&self.text(response).await?);
        Ok(instance.is_ok_and(|old| old["Address"] == "").then_some(node))
    }

    /// Removes the instance that a registration at `address` has left on its former node. A failure leaves the ID
    /// ambiguous, which the caller reports. Returns whether the registration must be repeated.
    async fn remove_former(&self, id: &str, former: &str, address: &str) -> Result<bool, Failure> {
        let on = |node| format!("{id}?node={}", escaped(node));
        let remove = async |instance: String| {
            let path = format!("service/deregister/{instance}");
            Ok::<_, Failure>(self.call(Method::PUT, &path, String::new()).await?.0.is_success())
        };
        // The member may have moved the instance, or updated it in place.
        let is_left = self
            .node_without_address(&format!("service/{}", on(former)))
            .await?
            .is_some();
        // Until an upgrade from 0.3.0 is finalized, an ID stays ambiguous as long as one of its instances exists.
        Ok(is_left
            && remove(on(former)).await?
            && self.get(&format!("service/{id}")).await?.0 == StatusCode::CONFLICT
            && remove(on(address)).await?)
    }

    /// Whether the member takes this host for a load balancer, and so refuses calls about the whole host.
    pub async fn is_ambiguous(&self) -> Result<bool, Failure> {
        Ok(self.get("services").await?.0 == StatusCode::CONFLICT)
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
        let address = registration.body["address"].as_str().unwrap_or_default();
        let mut former = None;
        if !address.is_empty()
            && let Some(node) = self.node_without_address(&format!("service/{id}")).await?
            && self
                .get(&format!("service/{id}?node={}", escaped(address)))
                .await?
                .0
                == StatusCode::NOT_FOUND
        {
            if node.is_empty() {
                let problem =
                    "it is registered at another address; deregister it first, or upgrade the member";
                return Ok(Outcome::Refused(problem.to_owned()));
            }
            former = Some(node);
        }
        // The former instance goes last, so that it stays if the registration is refused.
        let path = "service/register?replace-existing-checks=true";
        let (mut status, mut text) = self.call(Method::PUT, path, body.clone()).await?;
        if let Some(former) = former
            && status.is_success()
            && self.remove_former(&id, &former, address).await?
        {
            (status, text) = self.call(Method::PUT, path, body).await?;
        }
        if status == StatusCode::NOT_FOUND {
            return Err(Failure::refused(format!(
                "{} is not a Consul port; see --listen-consul-urls",
                self.url
            )));
        } else if !status.is_success() {
            return Ok(Outcome::Refused(reason(status, &text)));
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
