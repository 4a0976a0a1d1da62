//! Requests that list and change the members. The leader's node decides whether a change is safe; this file
//! adds etcd's checks of names and URLs.
//!
//! A member that is added as a voter is replicated as a learner. It is promoted automatically once it has
//! caught up. Clients see a voter from the start, as with etcd, but it never costs the cluster its quorum.

use std::collections::BTreeSet;

use quorate::{ChangeError, ChangeRefusal, Member, MemberChange, Membership, Promote, Reason};
use quorate_base::NodeId;

use crate::gate::audit::Protocol;
use crate::{Caller, Cluster, Error, MemberInfo, MembershipError, ids, peer_address};

/// Changes need the `root` role, and return the members after the change.
impl Cluster {
    /// The members, as this member knows them or, with `linearizable`, with every acknowledged change.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn list_members(&self, caller: &Caller, linearizable: bool) -> Result<Vec<MemberInfo>, Error> {
        let audit = self.audit(Protocol::Etcd.read("MemberList"), caller, |_| ());
        let request = async move {
            let permit = self.gate.admit(caller).await?;
            if linearizable {
                self.sync().await?;
            }
            permit.check_user().await?;
            Ok(self.members_unchecked())
        };
        audit.around(request).await
    }

    /// Adds a member with these peer URLs, and returns its ID too.
    ///
    /// # Errors
    /// See [`Error`] and [`MembershipError`].
    pub async fn add_member(
        &self,
        caller: &Caller,
        peer_urls: &[String],
        as_learner: bool,
    ) -> Result<(NodeId, Vec<MemberInfo>), Error> {
        let audit = self.audit(Protocol::Etcd.logged("MemberAdd"), caller, |line| {
            line.urls(peer_urls);
            line.value("learner", as_learner);
        });
        let request = async move {
            self.admit_root(caller).await?;
            let addresses = addresses(peer_urls)?;
            let now = authorize(self, caller).await?;
            if self.options.strict_reconfig_check && !as_learner && !has_enough_started(&now) {
                return Err(MembershipError::NotEnoughStarted.into());
            }
            if is_url_taken(&now, None, &addresses) {
                return Err(MembershipError::UrlTaken.into());
            }
            let learners = now
                .learners
                .values()
                .filter(|promote| **promote == Promote::Never);
            if as_learner && learners.count() >= self.options.max_learners {
                return Err(MembershipError::TooManyLearners.into());
            }
            let id = ids::added_member_id(peer_urls, quorate_env::wall_clock());
            let change = MemberChange::AddLearner {
                id,
                promote: if as_learner {
                    Promote::Never
                } else {
                    Promote::WhenCaughtUp
                },
                member: Member {
                    addresses,
                    ..Member::default()
                },
            };
            Ok((id, apply(self, change).await?))
        };
        audit
            .around_with(request, |line, (id, _): &(NodeId, _)| line.member(id.0))
            .await
    }

    /// Removes a member permanently.
    ///
    /// # Errors
    /// See [`Error`] and [`MembershipError`].
    pub async fn remove_member(&self, caller: &Caller, id: NodeId) -> Result<Vec<MemberInfo>, Error> {
        let audit = self.audit(Protocol::Etcd.logged("MemberRemove"), caller, |line| {
            line.member(id.0)
        });
        let request = async move {
            self.admit_root(caller).await?;
            authorize(self, caller).await?;
            apply(self, MemberChange::Remove(id)).await
        };
        audit.around(request).await
    }

    /// Makes a learner a voter.
    ///
    /// # Errors
    /// See [`Error`] and [`MembershipError`].
    pub async fn promote_member(&self, caller: &Caller, id: NodeId) -> Result<Vec<MemberInfo>, Error> {
        let audit = self.audit(Protocol::Etcd.logged("MemberPromote"), caller, |line| {
            line.member(id.0)
        });
        let request = async move {
            self.admit_root(caller).await?;
            let now = authorize(self, caller).await?;
            if now.learners.get(&id) == Some(&Promote::WhenCaughtUp) {
                // Clients have seen it as a voter from the start.
                return Err(MembershipError::NotLearner.into());
            }
            apply(self, MemberChange::Promote(id)).await
        };
        audit.around(request).await
    }

    /// Replaces the peer URLs of a member.
    ///
    /// # Errors
    /// See [`Error`] and [`MembershipError`].
    pub async fn update_member(
        &self,
        caller: &Caller,
        id: NodeId,
        peer_urls: &[String],
    ) -> Result<Vec<MemberInfo>, Error> {
        let audit = self.audit(Protocol::Etcd.logged("MemberUpdate"), caller, |line| {
            line.member(id.0);
            line.urls(peer_urls);
        });
        let request = async move {
            self.admit_root(caller).await?;
            let now = authorize(self, caller).await?;
            let member = now.members.get(&id).ok_or(MembershipError::NotFound)?;
            let addresses = addresses(peer_urls)?;
            if is_url_taken(&now, Some(id), &addresses) {
                return Err(MembershipError::UrlTaken.into());
            }
            if member.addresses == addresses {
                return Ok(self.members_of(&now));
            }
            let member = Member {
                addresses,
                ..member.clone()
            };
            apply(self, MemberChange::Describe { id, member }).await
        };
        audit.around(request).await
    }
}

/// The membership with every change that any member had confirmed before this call.
pub(crate) async fn current(cluster: &Cluster) -> Result<Membership, Error> {
    cluster.sync().await?;
    Ok(Membership::clone(&cluster.member.membership()))
}

/// Has the leader confirm that the caller is `root`, and returns the [`current`] membership.
async fn authorize(cluster: &Cluster, caller: &Caller) -> Result<Membership, Error> {
    let permit = cluster.gate.admit_local(caller).await?;
    permit.confirm_root().await?;
    Ok(Membership::clone(&cluster.member.membership()))
}

async fn apply(cluster: &Cluster, change: MemberChange) -> Result<Vec<MemberInfo>, Error> {
    let force = !cluster.options.strict_reconfig_check;
    // A promotion is never forced. A learner that lacks entries must not vote, even if the operator has
    // switched the quorum checks off.
    let force = force && !matches!(change, MemberChange::Promote(_));
    let changed = cluster.node().change_membership(vec![change], force).await;
    Ok(cluster.members_of(&changed.map_err(of_change)?))
}

/// etcd's rule for adding a voter: a majority of the listed voters, the new one included, must have been
/// started. A lone voter may always add a second one. The core does not need the rule, since a member votes
/// only when it has caught up. But the rule keeps an operator from adding several members that nobody starts.
fn has_enough_started(now: &Membership) -> bool {
    let pending = now
        .learners
        .iter()
        .filter(|(_, promote)| **promote == Promote::WhenCaughtUp);
    let pending: Vec<bool> = pending
        .map(|(id, _)| now.members.get(id).is_some_and(|member| !member.name.is_empty()))
        .collect();
    // A voter has caught up, so it has been started.
    let started = now.voters.len() + pending.iter().filter(|named| **named).count();
    let listed = now.voters.len() + pending.len() + 1;
    (started, listed) == (1, 2) || started > listed / 2
}

/// Whether a member other than `except` has one of these addresses.
fn is_url_taken(now: &Membership, except: Option<NodeId>, addresses: &[String]) -> bool {
    let others = now.members.iter().filter(|(id, _)| Some(**id) != except);
    let known: BTreeSet<&String> = others.flat_map(|(_, member)| &member.addresses).collect();
    addresses.iter().any(|address| known.contains(address))
}

/// The address of each peer URL.
fn addresses(peer_urls: &[String]) -> Result<Vec<String>, MembershipError> {
    let mut addresses = Vec::new();
    for url in peer_urls {
        let address = address(url).ok_or(MembershipError::InvalidUrls)?;
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    match addresses.is_empty() {
        true => Err(MembershipError::InvalidUrls),
        false => Ok(addresses),
    }
}

/// The address of a peer URL. The URL may have a scheme, a host and a port, and no other part; or it names a
/// socket in the file system.
fn address(url: &str) -> Option<String> {
    let url = url.trim();
    let (scheme, rest) = url.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    if ["unix", "unixs"].contains(&&*scheme) {
        let is_path =
            !rest.is_empty() && !rest.contains(|c: char| c == ',' || c.is_whitespace() || c.is_control());
        return is_path.then(|| format!("{scheme}://{rest}"));
    }
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let (host, port) = rest.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let valid = match bare {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && !host.contains([':', '/', '@', '?', '#', ' ', '[', ']']),
    };
    let known = ["http", "https"].contains(&&*scheme);
    (valid && port > 0 && known).then(|| peer_address(url))
}

/// The error for a change that was not made, or perhaps was.
pub(crate) fn of_change(error: ChangeError) -> Error {
    let refusal = match error {
        ChangeError::NotDone(refusal) => refusal,
        ChangeError::Unknown(reason) => return Error::OutcomeUnknown(reason),
    };
    Error::Membership(match refusal {
        ChangeRefusal::NotMember(_) => MembershipError::NotFound,
        ChangeRefusal::NotLearner(_) => MembershipError::NotLearner,
        ChangeRefusal::NotCaughtUp(_) => MembershipError::NotCaughtUp,
        ChangeRefusal::AlreadyMember(_) | ChangeRefusal::WasRemoved(_) => MembershipError::IdTaken,
        ChangeRefusal::WouldLoseQuorum => MembershipError::WouldLoseQuorum,
        ChangeRefusal::NoVoters => MembershipError::NotEnoughStarted,
        ChangeRefusal::Level => MembershipError::Unsupported,
        ChangeRefusal::Pending => MembershipError::InProgress,
        ChangeRefusal::Nothing => MembershipError::NoChange,
        ChangeRefusal::Transferring => return Error::NotExecuted(Reason::LeaderChanged),
        ChangeRefusal::Request(reason) => return Error::NotExecuted(reason),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Code;

    #[test]
    fn only_peer_urls_that_etcd_accepts_are_accepted() {
        for (url, expected) in [
            ("http://127.0.0.1:2380", Some("127.0.0.1:2380")),
            ("http://[::1]:2380/", Some("[::1]:2380")),
            (" HTTP://n1:2380 ", Some("n1:2380")),
            ("HTTPS://n1:2380/", Some("https://n1:2380")),
            ("httpx://n1:2380", None),
            ("http://n1.example:2380", Some("n1.example:2380")),
            ("http://127.0.0.1", None),
            ("http://127.0.0.1:0", None),
            ("http://127.0.0.1:2380/x", None),
            ("http://a@b:1", None),
            ("http://:1", None),
            ("ftp://127.0.0.1:1", None),
            ("unix://n1:1", Some("unix://n1:1")),
            ("UNIXS:///run/n1.sock", Some("unixs:///run/n1.sock")),
            ("unix://", None),
            ("unix://n1,n2", None),
            ("127.0.0.1:1", None),
            ("", None),
        ] {
            assert_eq!(address(url).as_deref(), expected, "{url}");
        }
        let said = |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            addresses(&urls).expect_err("refused").code()
        };
        assert_eq!(said(&[]), Code::InvalidArgument);
    }

    fn membership(voters: u64, pending: &[(u64, &str)]) -> Membership {
        let mut all = Membership::default();
        for id in 1..=voters {
            all.voters.insert(NodeId(id));
            all.members
                .insert(NodeId(id), Member::new("n", format!("h:{id}")));
        }
        for (id, name) in pending {
            all.learners.insert(NodeId(*id), Promote::WhenCaughtUp);
            all.members
                .insert(NodeId(*id), Member::new(*name, format!("h:{id}")));
        }
        all
    }

    #[test]
    fn a_voter_is_added_only_if_a_majority_was_started() {
        for (voters, pending, may) in [
            (1, &[][..], true),
            (1, &[(8, "")][..], false),
            (1, &[(8, "n8")][..], true),
            (3, &[][..], true),
            (3, &[(8, "")][..], true),
            (3, &[(8, ""), (9, "")][..], false),
        ] {
            assert_eq!(
                has_enough_started(&membership(voters, pending)),
                may,
                "{voters} {pending:?}"
            );
        }
    }

    #[test]
    fn urls_of_another_member_are_taken() {
        let now = membership(2, &[]);
        let taken = |except, address: &str| is_url_taken(&now, except, &[address.to_owned()]);
        assert!(taken(None, "h:1") && taken(Some(NodeId(2)), "h:1"));
        assert!(!taken(Some(NodeId(1)), "h:1") && !taken(None, "h:3"));
    }

    #[test]
    fn a_change_of_unknown_fate_is_a_timeout_to_the_client() {
        for reason in [
            Reason::NoLeader,
            Reason::LinkDown,
            Reason::Timeout,
            Reason::Stopped,
        ] {
            let status = of_change(ChangeError::Unknown(reason));
            assert_eq!(status.code(), Code::Unavailable, "{reason:?}");
            assert!(
                status.to_string().starts_with("etcdserver: request timed out"),
                "{status}"
            );
        }
    }
}
