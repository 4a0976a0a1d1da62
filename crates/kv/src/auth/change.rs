//! Changes of users and roles. [`permission`](super::permission) has checked that the requester may make
//! them.

use bytes::Bytes;
use quorate_proto::authpb::Permission;
use quorate_proto::quoratepb::Login;
use quorate_proto::quoratepb::auth_command::Change;

use super::{Auth, AuthError, ROOT, User};
use crate::command::{ENCRYPTED, UNENCRYPTED, is_logout};
use crate::ranges::interval;

impl Auth {
    /// The users and roles after a change; `None` if they stay as they are.
    pub(crate) fn after(&self, change: &Change) -> Result<Option<Auth>, AuthError> {
        if let Change::Login(login) = change {
            return self.check_login(login).map(|()| None);
        }
        let mut next = self.clone();
        next.apply(change)?;
        let state = |auth: &Auth| {
            (
                auth.revision,
                auth.enabled,
                auth.history,
                auth.is_backup_encrypted,
            )
        };
        let changed = state(&next) != state(self);
        Ok(changed.then_some(next))
    }

    fn apply(&mut self, change: &Change) -> Result<(), AuthError> {
        match change {
            Change::Enable(_) => return self.enable(),
            Change::Disable(_) if !self.enabled => return Ok(()),
            Change::Disable(_) => self.enabled = false,
            Change::UserAdd(user) => {
                let no_password = user.options.is_some_and(|options| options.no_password);
                self.add_user(&user.name, no_password, &user.hashed_password)?;
            }
            Change::UserDelete(user) => {
                self.keep_root(&user.name, ROOT)?;
                self.users.remove(&user.name).ok_or(AuthError::UserNotFound)?;
            }
            Change::UserChangePassword(change) => {
                let user = self.user_mut(&change.name)?;
                if !user.no_password {
                    user.password = Bytes::copy_from_slice(change.hashed_password.as_bytes());
                }
            }
            Change::UserGrantRole(grant) => {
                if !self.grant_role(&grant.user, &grant.role)? {
                    return Ok(());
                }
            }
            Change::UserRevokeRole(revoke) => {
                self.keep_root(&revoke.name, &revoke.role)?;
                let had = self.user_mut(&revoke.name)?.roles.remove(&revoke.role);
                had.then_some(()).ok_or(AuthError::RoleNotGranted)?;
                self.regrant_user(&revoke.name);
            }
            Change::RoleAdd(role) if role.name.is_empty() => return Err(AuthError::RoleEmpty),
            Change::RoleAdd(role) if self.roles.contains_key(&role.name) => {
                return Err(AuthError::RoleExists);
            }
            Change::RoleAdd(role) => {
                self.roles.insert(role.name.clone(), Vec::new());
                // A user may have the role `root` before it is added.
                self.regrant_role(&role.name);
            }
            Change::RoleDelete(role) => {
                self.keep_root(ROOT, &role.role)?;
                self.delete_role(&role.role)?;
            }
            Change::RoleGrantPermission(grant) => self.grant(&grant.name, grant.perm.as_ref())?,
            Change::RoleRevokePermission(revoke) => {
                self.revoke(&revoke.role, &revoke.key, &revoke.range_end)?;
            }
            Change::Login(login) => return self.check_login(login),
            Change::HistoryBegin(begin) => {
                match begin.id {
                    ENCRYPTED => self.is_backup_encrypted = true,
                    UNENCRYPTED => self.is_backup_encrypted = false,
                    id if self.history == 0 => self.history = id,
                    _ => {}
                }
                return Ok(());
            }
        }
        self.revision += 1;
        Ok(())
    }

    fn enable(&mut self) -> Result<(), AuthError> {
        if !self.enabled {
            let root = self.users.get(ROOT).ok_or(AuthError::RootUserNotExist)?;
            root.is_root().then_some(()).ok_or(AuthError::RootRoleNotExist)?;
        }
        self.enabled = true;
        Ok(())
    }

    /// While authentication is on, the user `root` keeps the role `root`, and neither can be deleted. So one
    /// user can always manage the others.
    fn keep_root(&self, user: &str, role: &str) -> Result<(), AuthError> {
        match self.enabled && user == ROOT && role == ROOT {
            true => Err(AuthError::InvalidManagement),
            false => Ok(()),
        }
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, AuthError> {
        self.users.get_mut(name).ok_or(AuthError::UserNotFound)
    }

    fn add_user(&mut self, name: &str, no_password: bool, hash: &str) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthError::UserExists);
        }
        let password = match no_password {
            true => Bytes::new(),
            false => Bytes::copy_from_slice(hash.as_bytes()),
        };
        let user = User {
            password,
            no_password,
            ..User::default()
        };
        self.users.insert(name.to_owned(), user);
        Ok(())
    }

    /// Gives a user a role. Returns whether it is new to the user.
    fn grant_role(&mut self, user: &str, role: &str) -> Result<bool, AuthError> {
        let exists = role == ROOT || self.roles.contains_key(role);
        let roles = &mut self.user_mut(user)?.roles;
        exists.then_some(()).ok_or(AuthError::RoleNotFound)?;
        let new = roles.insert(role.to_owned());
        self.regrant_user(user);
        Ok(new)
    }

    fn delete_role(&mut self, role: &str) -> Result<(), AuthError> {
        self.roles.remove(role).ok_or(AuthError::RoleNotFound)?;
        self.regrant_role(role);
        for user in self.users.values_mut() {
            user.roles.remove(role);
        }
        Ok(())
    }

    fn grant(&mut self, role: &str, permission: Option<&Permission>) -> Result<(), AuthError> {
        let new = permission.ok_or(AuthError::PermissionNotGiven)?;
        if new.key.is_empty() || interval::is_empty(&new.key, &new.range_end) {
            return Err(AuthError::InvalidManagement);
        }
        let permissions = self.roles.get_mut(role).ok_or(AuthError::RoleNotFound)?;
        let same = |old: &&mut Permission| old.key == new.key && old.range_end == new.range_end;
        match permissions.iter_mut().find(same) {
            Some(old) => old.perm_type = new.perm_type,
            None => {
                let at = permissions.partition_point(|old| old.key <= new.key);
                // The copy lets the log entry's buffer go.
                let new = Permission {
                    perm_type: new.perm_type,
                    key: Bytes::copy_from_slice(&new.key),
                    range_end: Bytes::copy_from_slice(&new.range_end),
                };
                permissions.insert(at, new);
            }
        }
        self.regrant_role(role);
        Ok(())
    }

    fn revoke(&mut self, role: &str, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        let permissions = self.roles.get_mut(role).ok_or(AuthError::RoleNotFound)?;
        let before = permissions.len();
        permissions.retain(|permission| permission.key != key || permission.range_end != range_end);
        if permissions.len() == before {
            return Err(AuthError::PermissionNotGranted);
        }
        self.regrant_role(role);
        Ok(())
    }

    fn regrant_role(&mut self, role: &str) {
        self.grant_all(|user| user.roles.contains(role));
    }

    fn regrant_user(&mut self, name: &str) {
        if let Some(mut user) = self.users.remove(name) {
            let permissions = user.roles.iter().filter_map(|role| self.roles.get(role));
            user.granted = super::Granted::by(permissions.flatten(), self.reserved_keys);
            self.users.insert(name.to_owned(), user);
        }
    }

    /// A login is valid only if no user or role has changed since the password was checked.
    fn check_login(&self, login: &Login) -> Result<(), AuthError> {
        if is_logout(login) {
            return Ok(());
        }
        if !self.enabled {
            return Err(AuthError::NotEnabled);
        }
        let user = self.users.get(&login.user);
        if user.is_none_or(|user| user.no_password) {
            return Err(AuthError::Failed);
        }
        match login.revision == self.revision {
            true => Ok(()),
            false => Err(AuthError::OldRevision),
        }
    }
}
