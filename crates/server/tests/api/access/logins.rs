//! The tokens and passwords that a run has used, and which of them must still work.

use quorate_testkit::Random;

use super::cluster::MEMBERS;
use super::model::{Change, Model};

/// Older tokens are dropped.
const MAX_TOKENS: usize = 16;

/// The credentials of a request, and whom they identify.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    pub user: Option<String>,
    pub token: Option<String>,
    /// `USER:PASSWORD`. Without it, Consul's port gets `token`, which is never valid there.
    pub consul_token: Option<String>,
    /// The members that may reject the token although it is valid, after which a client logs in again.
    pub may_reject: [bool; MEMBERS],
}

impl Caller {
    /// Credentials that identify nobody.
    pub fn invalid(token: String) -> Caller {
        Caller {
            token: Some(token),
            ..Caller::default()
        }
    }
}

#[derive(Debug, Default)]
pub struct Logins {
    pub signs_tokens: bool,
    /// One for each token, oldest first.
    pub callers: Vec<Caller>,
    /// Users with passwords that they no longer have.
    pub old_passwords: Vec<(String, String)>,
}

impl Logins {
    pub fn add(&mut self, caller: Caller) {
        if self.callers.len() == MAX_TOKENS {
            self.callers.remove(0);
        }
        self.callers.push(caller);
    }

    /// The user's newest token, if every member must accept it.
    pub fn current(&self, user: &str) -> Option<&Caller> {
        let mut valid = self
            .callers
            .iter()
            .filter(|caller| caller.may_reject == [false; MEMBERS]);
        valid.rfind(|caller| caller.user.as_deref() == Some(user))
    }

    /// A member keeps its tokens in memory, and a snapshot does not contain them.
    pub fn member_was_absent(&mut self, member: usize) {
        for caller in &mut self.callers {
            caller.may_reject[member] |= !self.signs_tokens;
        }
    }

    /// `model` is the state before the change.
    pub fn apply(&mut self, change: &Change, model: &Model) {
        let changed = match change {
            Change::SetPassword { user, .. } | Change::DeleteUser(user) => Some(user),
            _ => None,
        };
        self.old_passwords
            .extend(changed.map(|user| (user.clone(), model.users[user].password.clone())));
        for caller in &mut self.callers {
            let is_revoked = changed.is_some() && caller.user.as_ref() == changed;
            if self.signs_tokens {
                // A signed token cannot be revoked. As in etcd, requests may reject it after any change.
                caller.may_reject = [true; MEMBERS];
                caller.consul_token.take_if(|_| is_revoked);
            } else if is_revoked || matches!(change, Change::Enable(false)) {
                *caller = Caller::invalid(caller.token.take().expect("a token"));
            }
        }
    }

    /// Mostly a valid token; otherwise a revoked one, none, or a forgery.
    pub fn any(&self, random: &mut Random) -> Caller {
        let valid = Vec::from_iter(self.callers.iter().filter(|caller| caller.user.is_some()));
        let other = super::choose(random, &self.callers).clone();
        let token = other.token.clone().expect("a token");
        let (head, tail) = token.rsplit_once('.').expect("a token has a dot");
        match random.below(24) {
            0 => Caller::default(),
            1 => Caller::invalid(format!("{head}.{}", random.pick(&["", "0", "1"]))),
            2 => Caller::invalid(format!("x{head}.{tail}")),
            3..=5 => other,
            _ if valid.is_empty() => other,
            _ => random.pick(&valid[valid.len().saturating_sub(5)..]).clone(),
        }
    }
}
