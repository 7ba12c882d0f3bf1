//! The users that a configuration declares, and how a changed configuration is applied to the stored users.
//!
//! Commands change the users too, and those changes survive a restart. So a start applies only the difference between
//! its configuration and the previous one. An unchanged configuration brings back nothing that a command has revoked.

use super::revoked::{Grant, Revoked};
use super::rule::{AclError, Channels};
use super::user::{DEFAULT_USER, User, hash_of};
use super::users::Users;
use crate::codec::{Decode, Encode};

/// The values of `requirepass`, and of `users` or the ACL file, with hashes in place of passwords.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Declared {
    /// The canonical line of each user that the configuration names.
    lines: Vec<u8>,
    requirepass: Option<String>,
}

impl Declared {
    pub(crate) fn parse(text: &[u8], channels: Channels, requirepass: &str) -> Result<Self, AclError> {
        let mut declared = Self { lines: Users::parse_named(text, channels)?.text(), requirepass: None };
        declared.set_requirepass(requirepass);
        Ok(declared)
    }

    pub(crate) fn set_requirepass(&mut self, password: &str) {
        self.requirepass = (!password.is_empty()).then(|| hash_of(password.as_bytes()));
    }

    /// Replaces the named users by those of `other`, and keeps `requirepass`.
    pub(crate) fn copy_lines(&mut self, other: &Self) {
        self.lines.clone_from(&other.lines);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.requirepass.is_none()
    }

    fn default_line(&self) -> Result<Option<User>, AclError> {
        Ok(Users::parse_named(&self.lines, Channels::None)?.get(DEFAULT_USER).map(|user| User::clone(user)))
    }

    /// Returns the declared users. `requirepass` applies unless a line gives the default user other passwords.
    pub(crate) fn users(&self) -> Result<Users, AclError> {
        let mut users = Users::parse(&self.lines, Channels::None, "")?;
        if let Some(hash) = self.requirepass.as_ref().filter(|_| users.default_user().is_nopass()) {
            users.edit_default(|default| default.set_hashes(vec![hash.clone()]));
        }
        Ok(users)
    }

    /// Returns the users for ACL LOAD. A file that lacks the default user leaves its current passwords alone.
    pub(crate) fn loaded_over(&self, current: &Users) -> Result<Users, AclError> {
        let mut users = self.users()?;
        if self.default_line()?.is_none() {
            users.edit_default(|default| default.copy_passwords(current.default_user()));
        }
        Ok(users)
    }

    /// Returns whether the default user's line rejects `requirepass`, and comparing both with the previous
    /// configuration does not show which one the operator means.
    pub(crate) fn is_ambiguous(&self, previous: Option<&Self>) -> Result<bool, AclError> {
        let (Some(hash), users) = (&self.requirepass, self.users()?) else { return Ok(false) };
        let default = users.default_user();
        if default.is_enabled() && default.hashes().contains(hash) {
            return Ok(false);
        }
        let Some(previous) = previous else { return Ok(true) };
        let is_same_line = previous.default_line()?.is_some_and(|line| line.has_same_passwords(default));
        Ok(previous.requirepass != self.requirepass && !(is_same_line && default.is_enabled()))
    }

    /// Applies the changes since the `previous` configuration to `users`. `revoked` holds the revocations since that
    /// configuration was read: the file may have been edited before them, so they win.
    pub(crate) fn apply(&self, previous: &Self, revoked: &Revoked, users: &mut Users) -> Result<(), AclError> {
        let (old, new) = (previous.users()?, self.users()?);
        if let Some(hash) = &self.requirepass {
            let has_hash = |users: &Users| users.default_user().hashes().contains(hash);
            let is_fresh =
                previous.requirepass != self.requirepass && !revoked.contains(DEFAULT_USER, Grant::Password(hash));
            if users.default_user().is_nopass() || (is_fresh && !(has_hash(&new) && has_hash(users))) {
                let enables = is_fresh && !has_hash(users) && new.default_user().is_enabled();
                users.edit_default(|default| {
                    default.set_hashes(vec![hash.clone()]);
                    default.set_enabled(default.is_enabled() || enables);
                });
            }
        }
        for gone in old.all().filter(|user| new.get(user.name()).is_none()) {
            users.delete(&[gone.name().to_vec()])?;
        }
        for user in new.all() {
            let [old, current] = [&old, &*users].map(|users| users.get(user.name()).map(|user| &**user));
            if let Some(merged) = merge(old, user, current, revoked) {
                users.insert(merged);
            }
        }
        Ok(())
    }

    /// Like `apply`, for the users of a whole cluster. One node that lacks a part of its configuration must not open
    /// the cluster, so only commands lift the protection of the default user.
    pub(crate) fn apply_to_cluster(
        &self,
        previous: &Self,
        revoked: &Revoked,
        users: &mut Users,
    ) -> Result<(), AclError> {
        let before = users.clone();
        self.apply(previous, revoked, users)?;
        if users.is_open() && (!before.is_open() || self.default_line()?.is_none()) {
            users.copy_user(DEFAULT_USER, &before);
        }
        Ok(())
    }

    /// Returns a user whose password this configuration has replaced, but for whom `users` still accepts the one of the
    /// `previous` configuration. Commands or other nodes have then set the new password and gone back.
    pub(crate) fn unapplied_replacement(&self, previous: &Self, users: &Users) -> Result<Option<Vec<u8>>, AclError> {
        let (old, new) = (previous.users()?, self.users()?);
        let keeps_old = |name: &Vec<u8>| {
            let [old, new, current] = [&old, &new, users].map(|it| it.get(name).map_or(&[][..], |user| user.hashes()));
            users.get(name).is_some_and(|user| user.is_enabled())
                && old.iter().any(|hash| current.contains(hash) && !new.contains(hash))
        };
        Ok(self.rejected_by(users, &Revoked::default())?.into_iter().find(keeps_old))
    }

    /// Returns the names of the users that have a declared password which `users` does not accept, and which is not
    /// in `revoked`.
    pub(crate) fn rejected_by(&self, users: &Users, revoked: &Revoked) -> Result<Vec<Vec<u8>>, AclError> {
        let is_rejected = |name: &[u8], hash: &String| {
            !users.get(name).is_some_and(|user| user.hashes().contains(hash))
                && !revoked.contains(name, Grant::Password(hash))
        };
        let declared = self.users()?;
        let rejected = declared.all().filter(|user| match &self.requirepass {
            Some(hash) if user.name() == DEFAULT_USER => is_rejected(DEFAULT_USER, hash),
            _ => user.is_enabled() && user.hashes().iter().any(|hash| is_rejected(user.name(), hash)),
        });
        Ok(rejected.map(|user| user.name().to_vec()).collect())
    }
}

/// Applies the difference between two declarations of a user to its `current` state. Passwords, `on` or `off`, and
/// permissions change independently. Returns `None` if the user stays deleted.
fn merge(old: Option<&User>, new: &User, current: Option<&User>, revoked: &Revoked) -> Option<User> {
    let is_revoked = |grant: Grant<'_>| revoked.contains(new.name(), grant);
    let old_hashes = old.map_or(&[][..], User::hashes);
    let is_added = |hash: &String| !old_hashes.contains(hash);
    let is_fresh = |hash: &String| is_added(hash) && !is_revoked(Grant::Password(hash));
    let hashes_if = |user: &User, test: &dyn Fn(&String) -> bool| -> Vec<String> {
        user.hashes().iter().filter(|hash| test(hash)).cloned().collect()
    };
    let Some(current) = current else {
        let mut user = new.clone();
        if new.hashes().iter().any(is_fresh) {
            user.set_hashes(hashes_if(new, &is_fresh));
            return Some(user);
        }
        return (old.is_none() && !Grant::all_of(new).any(is_revoked)).then_some(user);
    };
    let mut user = current.clone();
    let is_current = |hash: &String| current.hashes().contains(hash);
    if new.hashes().iter().any(|hash| is_fresh(hash) && !is_current(hash)) {
        user.set_hashes(hashes_if(new, &|hash| is_fresh(hash) || is_current(hash)));
        user.set_enabled(new.is_enabled());
    } else if new.is_nopass() {
        if old.is_some_and(|old| old.has_same_passwords(current)) && !is_revoked(Grant::Nopass) {
            user.copy_passwords(new);
        }
    } else if current.is_nopass() {
        if !new.hashes().is_empty() || old.is_none_or(User::is_nopass) {
            user.copy_passwords(new);
        }
    } else if new.hashes().iter().all(|hash| !is_added(hash) || is_current(hash)) {
        user.set_hashes(hashes_if(current, &|hash| is_added(hash) || new.hashes().contains(hash)));
    }
    if old.is_none_or(|old| old.is_enabled() != new.is_enabled()) && !(new.is_enabled() && is_revoked(Grant::On)) {
        user.set_enabled(new.is_enabled());
    }
    let rules = new.permissions().rules();
    // Rules that the user once had grant nothing again if they are no wider than the current ones.
    let grants_again = || is_revoked(Grant::Rules(rules)) && !current.permissions().include(new.permissions());
    if old.is_none_or(|old| old.permissions().rules() != rules) && !grants_again() {
        user.copy_permissions(new);
    }
    Some(user)
}
