//! Runs a request as the user of its token, and reads within the memory budget.

use quorate_kv::consul::State;
use quorate_kv::reserved::Limit;
use quorate_kv::{AuthError, ListError, Requester};

use super::Charged;
use crate::Error;
use crate::gate::permit::Permit;

/// How often a request is tried while users or roles keep changing.
const ATTEMPTS: usize = 5;

/// Runs a request as the caller's user. It is repeated if it was refused because users or roles had changed.
pub(super) async fn as_user<R, F: Future<Output = Result<R, Error>>>(
    permit: Permit<'_>,
    request: impl Fn(Option<Requester>) -> F,
) -> Result<(R, Option<Requester>), Error> {
    for _ in 0..ATTEMPTS {
        let who = permit.password_requester().await?;
        // Authentication may have been enabled since.
        let ignored_token = who.is_none() && permit.caller.credentials.token.is_some();
        match request(who.clone()).await {
            Err(Error::Store(quorate_kv::Error::Auth(AuthError::OldRevision))) => {}
            Err(Error::Store(quorate_kv::Error::Auth(AuthError::UserEmpty))) if ignored_token => {}
            result => return Ok((result?, who)),
        }
        permit.store().sync_if_led().await?;
    }
    Err(Error::NotExecuted(quorate::Reason::Busy))
}

/// Reads between two entries if that is quick, and otherwise on a view, with memory for `copies` of the result.
pub(super) async fn read_consul<R: Send + 'static>(
    permit: Permit<'_>,
    is_local: bool,
    copies: usize,
    read: impl Fn(State<'_>, &mut Limit) -> Result<R, ListError> + Clone + Send + Sync + 'static,
) -> Result<(Charged<R>, Option<Requester>), Error> {
    as_user(permit, |who| read_as(permit, who, is_local, copies, &read)).await
}

/// The same for a user who is identified already.
pub async fn read_as<R: Send + 'static>(
    permit: Permit<'_>,
    who: Option<Requester>,
    is_local: bool,
    copies: usize,
    read: &(impl Fn(State<'_>, &mut Limit) -> Result<R, ListError> + Clone + Send + Sync + 'static),
) -> Result<Charged<R>, Error> {
    let (quick_read, quick_who) = (read.clone(), who.clone());
    let quick = permit.read_quick(is_local, move |kv, limit| {
        quick_read(kv.consul(quick_who.as_ref()), limit)
    });
    match quick.await? {
        Some((value, memory)) => Ok(Charged { value, memory }),
        None => Box::pin(read_consul_view(permit, who, copies, read.clone())).await,
    }
}

async fn read_consul_view<R: Send + 'static>(
    permit: Permit<'_>,
    who: Option<Requester>,
    copies: usize,
    read: impl Fn(State<'_>, &mut Limit) -> Result<R, ListError> + Send + Sync + 'static,
) -> Result<Charged<R>, Error> {
    let long = permit.read_long(permit.pinned_view().await?, copies, move |view, allowed| {
        let mut limit = allowed;
        let value = read(view.consul(who.as_ref()), &mut limit)?;
        Ok((value, (allowed.bytes - limit.bytes) * copies))
    });
    let (value, memory) = long.await?;
    let memory = Some(memory);
    Ok(Charged { value, memory })
}
