//! A call that waits on the server while other steps go on, as that for a lock does.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::client::{Answer, Client, Credential, PATIENCE};

pub struct Waiting {
    pub answer: JoinHandle<Result<Answer>>,
}

impl Waiting {
    /// Sends the request, and waits until the server has written the key with which the call takes its place,
    /// or has answered. Later steps then find the same on both servers.
    pub async fn begin(
        client: &Client,
        method: &str,
        request: &Value,
        who: Option<&Credential>,
    ) -> Result<Waiting> {
        let before = revision(client, who).await?;
        let (another, method) = (client.another(), method.to_owned());
        let (request, owned) = (request.clone(), who.cloned());
        let answer = tokio::spawn(async move { another.unary(&method, &request, owned.as_ref()).await });
        let begun = Instant::now();
        while !answer.is_finished() && revision(client, who).await? == before {
            ensure!(begun.elapsed() < PATIENCE, "the call writes no key");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(Waiting { answer })
    }
}

async fn revision(client: &Client, who: Option<&Credential>) -> Result<Value> {
    let range = json!({"key": "AA==", "count_only": true});
    let mut answer = client.unary("KV/Range", &range, who).await?;
    Ok(answer
        .messages
        .first_mut()
        .map_or(Value::Null, |message| message["header"]["revision"].take()))
}
