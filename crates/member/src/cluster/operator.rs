//! What the admin API needs besides the data: proof that a caller is `root`, and questions between members.
//! None of it needs a leader, because an operator needs it most when there is none.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_admin::session::{Permission, Role, User, Users};
use quorate_base::NodeId;
use quorate_kv::AuthError;
use quorate_proto::authpb::permission::Type;
use tokio::sync::{mpsc, oneshot};

use crate::store::peer_requests::{self, Refusal, Request};
use crate::{Caller, Cluster, Code, Error, MemberInfo, Root};

/// The most questions of other members that wait to be answered.
const MAX_WAITING: usize = 64;

/// Who a caller is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Whether authentication is enabled.
    pub auth_enabled: bool,
    /// The authenticated user.
    pub user: Option<String>,
    /// Whether the caller may do everything.
    pub is_root: bool,
}

/// A question from another member. Dropping it tells that member that it was not understood.
#[derive(Debug)]
pub struct Question {
    /// The other member has authorized its caller.
    pub root: Root,
    /// What it passed to [`Cluster::ask_member`].
    pub question: Bytes,
    /// Takes the answer.
    pub reply: oneshot::Sender<Bytes>,
}

/// Why a member did not answer a question.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unanswered {
    /// There is no connection to it.
    #[error("not reachable")]
    Unreachable,
    /// It did not respond in time.
    #[error("no response in time")]
    Timeout,
    /// It does not know the question, or too many requests wait there.
    #[error("its version does not support this request")]
    Unsupported,
    /// It is shutting down.
    #[error("it is shutting down")]
    Stopping,
    /// Any other reason.
    #[error(transparent)]
    Failed(Error),
}

/// Where the questions of other members go.
#[derive(Debug, Default)]
pub(crate) struct Questions(Mutex<Option<mpsc::Sender<Question>>>);

impl Cluster {
    /// Passes on a question of another member, and waits for the answer. `None` if it is not understood.
    pub(crate) async fn answer_question(&self, message: Bytes) -> Result<Option<Bytes>, Error> {
        let is_authenticated = message.first() == Some(&1);
        // The other member may lag behind `auth enable`.
        if self.gate.auth.is_enabled() && !is_authenticated {
            return Err(AuthError::UserEmpty.into());
        }
        if self.is_stopping() {
            return Err(Error::Stopped);
        }
        let (reply, answer) = oneshot::channel();
        let question = Question {
            root: Root { is_authenticated },
            question: message.slice(message.len().min(1)..),
            reply,
        };
        let receiver = self
            .state
            .questions
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let sent = receiver.and_then(|receiver| receiver.try_send(question).ok());
        sent.ok_or(Error::NotExecuted(quorate::Reason::Busy))?;
        Ok(answer.await.ok())
    }

    /// Checks that the caller has the `root` role, against this member's copy of the users.
    ///
    /// # Errors
    /// If the caller lacks the role, or the credentials are invalid.
    pub async fn authorize_root(&self, caller: &Caller) -> Result<Root, Error> {
        let permit = self.gate.admit_local(caller).await?;
        let who = permit.requester().await?;
        self.gate.auth.state().check_root(who.as_ref())?;
        Ok(Root {
            is_authenticated: who.is_some(),
        })
    }

    /// Identifies a caller. Invalid credentials count as none.
    ///
    /// # Errors
    /// If this member cannot check the token now.
    pub async fn identify(&self, caller: &Caller) -> Result<Identity, Error> {
        let permit = self.gate.admit_local(caller).await?;
        let who = match permit.requester().await {
            Err(Error::Store(quorate_kv::Error::Auth(_))) => None,
            who => who?,
        };
        let auth = self.gate.auth.state();
        let who = who.filter(|who| who.revision >= auth.revision() && auth.users().contains_key(&who.user));
        Ok(Identity {
            auth_enabled: auth.is_enabled(),
            is_root: auth.check_root(who.as_ref()).is_ok(),
            user: who.map(|who| who.user),
        })
    }

    /// The members as this member knows them.
    pub fn known_members(&self, _root: &Root) -> Vec<MemberInfo> {
        self.members_unchecked()
    }

    /// The users and roles as this member knows them.
    pub fn users_and_roles(&self, _root: &Root) -> Users {
        let auth = self.gate.auth.state();
        let user = |(name, user): (&String, &quorate_kv::auth::User)| User {
            name: name.clone(),
            roles: user.roles.iter().cloned().collect(),
        };
        let permission = |granted: quorate_proto::authpb::Permission| Permission {
            read: granted.perm_type != Type::Write as i32,
            write: granted.perm_type != Type::Read as i32,
            key: granted.key.into(),
            range_end: granted.range_end.into(),
        };
        let role = |name: &String| Role {
            name: name.clone(),
            permissions: auth.role(name).into_iter().flatten().map(permission).collect(),
        };
        Users {
            auth_enabled: auth.is_enabled(),
            users: auth.users().iter().map(user).collect(),
            roles: auth.roles().map(role).collect(),
        }
    }

    /// Sends a question to another member, which receives it from [`questions`](Cluster::questions).
    ///
    /// # Errors
    /// If no answer arrives within `timeout`.
    pub async fn ask_member(
        &self,
        root: &Root,
        member: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Unanswered> {
        let request = Request::Question(
            [&[u8::from(root.is_authenticated)], &question[..]]
                .concat()
                .into(),
        );
        let answer =
            tokio::time::timeout(timeout, peer_requests::send(self.own_store(), member, &request)).await;
        answer
            .map_err(|_| Unanswered::Timeout)?
            .map_err(|refusal| match refusal {
                Refusal::NotLeader => Unanswered::Unreachable,
                Refusal::NotTaken => Unanswered::Unsupported,
                Refusal::Failed(Error::Forwarded {
                    code: Code::Unavailable,
                    ..
                }) => Unanswered::Stopping,
                Refusal::Failed(error) => Unanswered::Failed(error),
            })
    }

    /// The questions of other members. A later call takes them over.
    pub fn questions(&self) -> mpsc::Receiver<Question> {
        let (sender, receiver) = mpsc::channel(MAX_WAITING);
        *self
            .state
            .questions
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(sender);
        receiver
    }
}
