//! The set of all users, and its text form, the ACL file.
//!
//! ```text
//! # a comment
//! user NAME RULE RULE (RULE RULE) …
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use super::rule::{AclError, Channels, is_one_word, words};
use super::user::{DEFAULT_USER, User};

/// All users. The default user is always among them.
#[derive(Clone)]
pub(crate) struct Users(BTreeMap<Vec<u8>, Arc<User>>);

impl Default for Users {
    /// Creates only the default user, with no password and all permissions.
    fn default() -> Self {
        let mut users = Self(BTreeMap::new());
        users.set(DEFAULT_USER, words(b"on nopass ~* +@all"), Channels::All).expect("the rules are right");
        users
    }
}

impl Users {
    /// Parses an ACL file. If it lacks the default user, that user gets all permissions and the password `requirepass`.
    pub(crate) fn parse(text: &[u8], channels: Channels, requirepass: &str) -> Result<Self, AclError> {
        let mut users = Self::default();
        users.set_default_password(requirepass);
        users.0.extend(Self::parse_named(text, channels)?.0);
        Ok(users)
    }

    /// Parses only the users that an ACL file names, so the result may lack the default user.
    pub(super) fn parse_named(text: &[u8], channels: Channels) -> Result<Self, AclError> {
        let mut named = Self(BTreeMap::new());
        for (number, line) in (1..).zip(text.split(|&byte| byte == b'\n')) {
            named.add_line(line, channels).map_err(|why| AclError::Line { number, why })?;
        }
        Ok(named)
    }

    fn add_line(&mut self, line: &[u8], channels: Channels) -> Result<(), String> {
        let mut words = words(line);
        match (words.next(), words.next()) {
            (None | Some([b'#', ..]), _) => Ok(()),
            (Some(b"user"), Some(name)) if self.0.contains_key(name) => {
                Err(format!("Duplicate user '{}' found", String::from_utf8_lossy(name)))
            }
            (Some(b"user"), Some(name)) => self.set(name, words, channels).map_err(|error| match error {
                AclError::Rule { rule, why } if rule.starts_with(['+', '-']) => format!("{why}: '{rule}'"),
                AclError::Rule { why, .. } => why.to_owned(),
                other => other.to_string(),
            }),
            _ => Err("the line must start with 'user' followed by a username".to_owned()),
        }
    }

    pub(crate) fn text(&self) -> Vec<u8> {
        self.all().flat_map(|user| user.line().into_iter().chain([b'\n'])).collect()
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.0.get(name)
    }

    pub(crate) fn default_user(&self) -> &Arc<User> {
        &self.0[DEFAULT_USER]
    }

    /// Returns whether a connection is authenticated without a password.
    pub(crate) fn is_open(&self) -> bool {
        self.default_user().is_enabled() && self.default_user().is_nopass()
    }

    /// Returns whether some access needs a password or a client certificate.
    pub(crate) fn are_protected(&self) -> bool {
        let has_password = |user: &Arc<User>| !user.hashes().is_empty();
        !self.is_open() || (!self.default_user().permissions().is_unrestricted() && self.all().any(has_password))
    }

    /// Returns all users, sorted by name.
    pub(crate) fn all(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.0.values()
    }

    /// Applies rules to a user, creating the user if necessary. An invalid name or rule changes nothing.
    pub(crate) fn set<'r>(
        &mut self,
        name: &[u8],
        rules: impl IntoIterator<Item = &'r [u8]>,
        channels: Channels,
    ) -> Result<(), AclError> {
        if name.is_empty() {
            return Err(AclError::Other("Usernames can't be empty"));
        }
        if !is_one_word(name) {
            return Err(AclError::Other("Usernames can't contain spaces or null characters"));
        }
        let user = self.get(name).map_or_else(|| User::new(name, channels), |user| User::clone(user));
        self.0.insert(name.to_vec(), Arc::new(user.with(rules, channels)?));
        Ok(())
    }

    pub(super) fn insert(&mut self, user: User) {
        self.0.insert(user.name().to_vec(), Arc::new(user));
    }

    pub(super) fn edit_default(&mut self, edit: impl FnOnce(&mut User)) {
        let mut default = User::clone(self.default_user());
        edit(&mut default);
        self.insert(default);
    }

    /// Copies a user from another list, if that list has it.
    pub(crate) fn copy_user(&mut self, name: &[u8], from: &Self) {
        self.0.extend(from.get(name).map(|user| (name.to_vec(), Arc::clone(user))));
    }

    /// Sets the only password of the default user. An empty password means `nopass`.
    pub(crate) fn set_default_password(&mut self, password: &str) {
        let rule = if password.is_empty() { "nopass".to_owned() } else { format!(">{password}") };
        self.set(DEFAULT_USER, [b"resetpass", rule.as_bytes()], Channels::None).expect("any password is a rule");
    }

    /// Deletes users, and returns how many existed. Naming the default user is an error and changes nothing.
    pub(crate) fn delete(&mut self, names: &[Vec<u8>]) -> Result<usize, AclError> {
        if names.iter().any(|name| name == DEFAULT_USER) {
            return Err(AclError::Other("The 'default' user cannot be removed"));
        }
        Ok(names.iter().filter_map(|name| self.0.remove(name)).count())
    }
}
