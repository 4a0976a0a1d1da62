//! Questions to the members of the cluster, over the peer connections. A question is its name, a line break and
//! its JSON. The member that is asked trusts the sender to have authorized its caller.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use quorate_admin::Missing;
use quorate_base::NodeId;
use quorate_env::JoinSet;
use quorate_member::{MemberInfo, Root};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Console, Error, activity, cluster, doctor, events, history, leases, repairs, upgrade, witness};

/// Something that each member knows only about itself.
pub(crate) trait Question: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Never changes, because members of different versions ask each other.
    const NAME: &'static str;
    /// How long to wait for another member.
    const TIMEOUT: Duration = Duration::from_secs(1);
    /// As JSON, it must stay below 256 KiB.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Answers for this member.
    fn answer(
        self,
        console: &Console,
        root: &Root,
    ) -> impl Future<Output = Result<Self::Answer, Error>> + Send;
}

/// The answers of the members that responded, and the others.
pub(crate) struct Answers<T> {
    pub answers: Vec<(MemberInfo, T)>,
    pub failures: Vec<(MemberInfo, Error)>,
}

impl<T> Answers<T> {
    pub fn missing(&self) -> Vec<Missing> {
        let missing = |(member, error): &(MemberInfo, Error)| Missing {
            member: display_name(member),
            error: error.to_string(),
        };
        self.failures.iter().map(missing).collect()
    }
}

/// A member's name, or its ID if it has not started yet.
pub(crate) fn display_name(member: &MemberInfo) -> String {
    if member.name.is_empty() {
        format!("{:x}", member.id.0)
    } else {
        member.name.clone()
    }
}

impl Console {
    /// Asks all members at once, including this one.
    pub(crate) async fn ask_all<Q: Question>(&self, root: &Root, question: Q) -> Answers<Q::Answer> {
        let members = self.handles.cluster.known_members(root);
        let asked = members
            .iter()
            .map(|member| self.ask(root, member.id, question.clone()));
        let results = join_all(asked).await;
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        for (member, result) in members.into_iter().zip(results) {
            match result {
                Ok(answer) => answers.push((member, answer)),
                Err(error) => failures.push((member, error)),
            }
        }
        Answers { answers, failures }
    }

    /// Asks one member, which may be this one.
    pub(crate) async fn ask<Q: Question>(
        &self,
        root: &Root,
        member: NodeId,
        question: Q,
    ) -> Result<Q::Answer, Error> {
        let failed = Error::Unanswered;
        if member == self.handles.id() {
            return question.answer(self, root).await;
        }
        let json = serde_json::to_vec(&question).expect("questions are valid JSON");
        let message = [Q::NAME.as_bytes(), b"\n", &json].concat();
        let answer = self
            .handles
            .cluster
            .ask_member(root, member, message.into(), Q::TIMEOUT)
            .await;
        let answer: Result<Q::Answer, String> = serde_json::from_slice(&answer.map_err(failed)?)
            .map_err(|error| Error::Failed(format!("its response is not understood: {error}")))?;
        answer.map_err(Error::Failed)
    }

    /// Answers the other members' questions. It runs for as long as the replica.
    pub fn answer_peers(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut questions, mut tasks) = (self.handles.cluster.questions(), JoinSet::new());
            while let Some(asked) = questions.recv().await {
                while tasks.try_join_next().is_some() {}
                let console = self.clone();
                tasks.spawn(async move {
                    if let Some(answer) = console.answer(&asked.root, &asked.question).await {
                        // The other member may have given up.
                        let _ = asked.reply.send(answer);
                    }
                });
            }
        })
    }

    /// `None` for a question of a later version.
    async fn answer(&self, root: &Root, message: &[u8]) -> Option<Bytes> {
        let (name, json) = message.split_at(message.iter().position(|byte| *byte == b'\n')?);
        match str::from_utf8(name).ok()? {
            cluster::MemberQuestion::NAME => self.answer_as::<cluster::MemberQuestion>(root, json).await,
            cluster::TransferQuestion::NAME => self.answer_as::<cluster::TransferQuestion>(root, json).await,
            upgrade::UpgradeQuestion::NAME => self.answer_as::<upgrade::UpgradeQuestion>(root, json).await,
            witness::WitnessQuestion::<false>::NAME => {
                self.answer_as::<witness::WitnessQuestion<false>>(root, json)
                    .await
            }
            witness::WitnessQuestion::<true>::NAME => {
                self.answer_as::<witness::WitnessQuestion<true>>(root, json).await
            }
            doctor::VitalsQuestion::NAME => self.answer_as::<doctor::VitalsQuestion>(root, json).await,
            doctor::ProbeQuestion::NAME => self.answer_as::<doctor::ProbeQuestion>(root, json).await,
            doctor::PingQuestion::NAME => self.answer_as::<doctor::PingQuestion>(root, json).await,
            events::EventsQuestion::NAME => self.answer_as::<events::EventsQuestion>(root, json).await,
            activity::TopQuestion::NAME => self.answer_as::<activity::TopQuestion>(root, json).await,
            history::DeletionsQuestion::NAME => {
                self.answer_as::<history::DeletionsQuestion>(root, json).await
            }
            repairs::RepairsQuestion::NAME => self.answer_as::<repairs::RepairsQuestion>(root, json).await,
            repairs::ScrubQuestion::NAME => self.answer_as::<repairs::ScrubQuestion>(root, json).await,
            leases::BlockedQuestion::NAME => self.answer_as::<leases::BlockedQuestion>(root, json).await,
            leases::OwnersQuestion::NAME => self.answer_as::<leases::OwnersQuestion>(root, json).await,
            _ => None,
        }
    }

    async fn answer_as<Q: Question>(&self, root: &Root, json: &[u8]) -> Option<Bytes> {
        let question: Q = serde_json::from_slice(json).ok()?;
        let answer = question.answer(self, root).await;
        let json = serde_json::to_vec(&answer.map_err(|error| error.to_string()));
        Some(json.expect("answers are valid JSON").into())
    }
}
