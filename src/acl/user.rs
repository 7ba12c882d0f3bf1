//! A user: a name with passwords and permissions.

use sha2::{Digest, Sha256};

use super::permissions::{self, Permissions};
use super::rule::{AclError, Applied, Channels, apply_all, join};
use super::selector::Selector;

/// The user of a connection that has not authenticated as another.
pub(crate) const DEFAULT_USER: &[u8] = b"default";

#[derive(Clone)]
pub(crate) struct User {
    name: Vec<u8>,
    is_enabled: bool,
    /// Whether every password is accepted.
    nopass: bool,
    /// The SHA-256 of each password, in hexadecimal.
    hashes: Vec<String>,
    /// The `skip-sanitize-payload` flag of Redis's ACL files. It has no effect: RESTORE checks every payload.
    skips_sanitizing: bool,
    permissions: Permissions,
}

impl User {
    /// Creates a disabled user that may run no command.
    pub(crate) fn new(name: &[u8], channels: Channels) -> Self {
        let permissions = Permissions::new(vec![Selector::new(channels)]);
        Self {
            name: name.to_vec(),
            is_enabled: false,
            nopass: false,
            hashes: Vec::new(),
            skips_sanitizing: false,
            permissions,
        }
    }

    /// Returns this user with `rules` applied.
    pub(super) fn with<'r>(
        mut self,
        rules: impl IntoIterator<Item = &'r [u8]>,
        channels: Channels,
    ) -> Result<Self, AclError> {
        let mut selectors = self.permissions.selectors().to_vec();
        apply_all(rules, |rule| self.apply(&mut selectors, rule, channels))?;
        Ok(Self { permissions: Permissions::new(selectors), ..self })
    }

    fn apply(&mut self, selectors: &mut Vec<Selector>, rule: &[u8], channels: Channels) -> Applied {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"nopass" => (self.nopass, self.hashes) = (true, Vec::new()),
            b"resetpass" => (self.nopass, self.hashes) = (false, Vec::new()),
            b"reset" => {
                *self = Self::new(&self.name, channels);
                *selectors = self.permissions.selectors().to_vec();
            }
            [b'>', ..] => self.add_password(hash_of(&rule[1..])),
            [b'#', ..] => self.add_password(checked_hash(&rule[1..])?),
            [b'<', ..] => self.remove_password(&hash_of(&rule[1..]))?,
            [b'!', ..] => self.remove_password(&checked_hash(&rule[1..])?)?,
            _ => permissions::apply(selectors, rule, channels)?,
        }
        Ok(())
    }

    fn add_password(&mut self, hash: String) {
        self.nopass = false;
        if !self.hashes.contains(&hash) {
            self.hashes.push(hash);
        }
    }

    fn remove_password(&mut self, hash: &str) -> Applied {
        let position = self.hashes.iter().position(|known| known == hash);
        self.hashes.remove(position.ok_or("The password you are trying to remove from the user does not exist")?);
        Ok(())
    }

    /// Makes these the only passwords.
    pub(super) fn set_hashes(&mut self, hashes: Vec<String>) {
        (self.nopass, self.hashes) = (false, hashes);
    }

    pub(super) fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    pub(super) fn copy_passwords(&mut self, from: &Self) {
        self.nopass = from.nopass;
        self.hashes.clone_from(&from.hashes);
    }

    pub(super) fn copy_permissions(&mut self, from: &Self) {
        self.permissions.clone_from(&from.permissions);
    }

    pub(super) fn has_same_passwords(&self, other: &Self) -> bool {
        self.nopass == other.nopass
            && self.hashes.len() == other.hashes.len()
            && self.hashes.iter().all(|hash| other.hashes.contains(hash))
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    #[inline]
    pub(crate) fn permissions(&self) -> &Permissions {
        &self.permissions
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(crate) fn is_nopass(&self) -> bool {
        self.nopass
    }

    /// Returns whether a password is accepted. Each hash is compared in constant time.
    pub(crate) fn has_password(&self, password: &[u8]) -> bool {
        let given = hash_of(password);
        let difference = |known: &String| known.bytes().zip(given.bytes()).fold(0, |bits, (a, b)| bits | (a ^ b));
        self.nopass || self.hashes.iter().any(|known| std::hint::black_box(difference(known)) == 0)
    }

    /// Returns whether this user is enabled, and accepts every password that `before` accepted.
    pub(crate) fn admits_all_of(&self, before: &Self) -> bool {
        let keeps_passwords = !before.nopass && before.hashes.iter().all(|hash| self.hashes.contains(hash));
        self.is_enabled && (self.nopass || keeps_passwords)
    }

    pub(crate) fn hashes(&self) -> &[String] {
        &self.hashes
    }

    pub(crate) fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_enabled { "on" } else { "off" }];
        flags.extend(self.nopass.then_some("nopass"));
        flags.push(if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" });
        flags
    }

    /// Returns the user's line in an ACL file, without the newline.
    pub(crate) fn line(&self) -> Vec<u8> {
        let hashes = join(self.hashes.iter().map(|hash| format!("#{hash}").into()));
        join([
            "user".into(),
            self.name.clone(),
            self.flags().join(" ").into(),
            hashes,
            self.permissions.rules().to_vec(),
        ])
    }
}

pub(super) fn hash_of(password: &[u8]) -> String {
    format!("{:x}", Sha256::digest(password))
}

fn checked_hash(digits: &[u8]) -> Result<String, &'static str> {
    if digits.len() != 64 || !digits.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')) {
        return Err(
            "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
        );
    }
    Ok(String::from_utf8_lossy(digits).into_owned())
}
