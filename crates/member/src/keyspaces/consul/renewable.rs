//! The sessions that were renewed through this member, so that their next renewals do not wait for a long command.
//!
//! A session never changes, and the renewal of its lease shows whether it still exists. The permission of its creator
//! or of root lasts until users or roles change. That of another user depends on its keys, and is checked each time.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_kv::Requester;
use quorate_kv::consul::{Session, SessionId, State};
use quorate_kv::reserved::Limit;

use super::RESPONSE_COPIES;
use super::reads::read_as;
use crate::Error;
use crate::gate::permit::Permit;

/// Beyond this size, all sessions are forgotten. Those still in use return with their next renewal.
const MAX_BYTES: usize = 4 << 20;
/// The memory of a session, besides its strings.
const SESSION_BYTES: usize = 320;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Renewable(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// A requester includes the revision of users and roles.
    sessions: BTreeMap<SessionId, (Option<Requester>, Session)>,
    /// What was added since all were last forgotten.
    bytes: usize,
}

impl Renewable {
    /// A session that the user may renew. It may have ended.
    pub async fn find(
        &self,
        permit: Permit<'_>,
        needs_user: bool,
        who: Option<Requester>,
        id: SessionId,
    ) -> Result<Option<Session>, Error> {
        let remembered = async {
            tokio::time::sleep(permit.store().member.config.heartbeat).await;
            let (permitted, session) = self.lock().sessions.get(&id).cloned()?;
            (permitted == who && who.is_some() == needs_user).then_some(session)
        };
        let read = move |state: State<'_>, _: &mut Limit| {
            Ok((state.own_session(id)?, state.always_owns_session(id)?))
        };
        // The read comes first, because only it sees the changes of users that this member has yet to apply.
        let (session, is_lasting) = tokio::select! {
            biased;
            found = read_as(permit, who.clone(), false, RESPONSE_COPIES, &read) => found?.value,
            Some(session) = remembered => return Ok(Some(session)),
        };
        if let Some(session) = session.as_ref().filter(|_| is_lasting) {
            self.add(who, session.clone());
        }
        Ok(session)
    }

    fn add(&self, who: Option<Requester>, session: Session) {
        let mut known = self.lock();
        if known
            .sessions
            .get(&session.id)
            .is_some_and(|(permitted, _)| *permitted == who)
        {
            return;
        }
        if known.bytes > MAX_BYTES {
            *known = Known::default();
        }
        known.bytes += SESSION_BYTES + session.name.len() + session.node.len() + session.ttl_text.len();
        known.bytes += who.as_ref().map_or(0, |who| who.user.len());
        known.sessions.insert(session.id, (who, session));
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
