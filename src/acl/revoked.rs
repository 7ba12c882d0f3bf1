//! Remembers the access that users have lost, so that an outdated configuration cannot grant it again.

use sha2::{Digest, Sha256};

use super::user::User;
use super::users::Users;
use crate::codec::{Decode, Encode};
use crate::limits::ACL_REVOCATIONS_KEPT;

/// A part of a user that gives access.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Grant<'u> {
    On,
    Nopass,
    /// The hash of a password.
    Password(&'u str),
    Rules(&'u [u8]),
}

impl<'u> Grant<'u> {
    pub(super) fn all_of(user: &'u User) -> impl Iterator<Item = Self> {
        let flags = [user.is_enabled().then_some(Self::On), user.is_nopass().then_some(Self::Nopass)];
        let passwords = user.hashes().iter().map(|hash| Self::Password(hash));
        flags.into_iter().flatten().chain(passwords).chain([Self::Rules(user.permissions().rules())])
    }

    fn digest(self, name: &[u8]) -> u64 {
        let value: &[u8] = match self {
            Self::On => b"on",
            Self::Nopass => b"nopass",
            Self::Password(hash) => hash.as_bytes(),
            Self::Rules(rules) => rules,
        };
        let hash = Sha256::new_with_prefix(name).chain_update(b" ").chain_update(value).finalize();
        hash.iter().take(8).fold(0, |digest, &byte| (digest << 8) | u64::from(byte))
    }
}

/// The digests of the most recently revoked grants, oldest first, each with the version of the users that revoked it.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Revoked(Vec<(u64, u64)>);

impl Revoked {
    /// Records a change of users. A grant that returns is no longer revoked.
    pub(crate) fn note(&mut self, before: &Users, after: &Users, version: u64) {
        let regained = only_in(after, before);
        self.0.retain(|(digest, _)| regained.binary_search(digest).is_err());
        self.0.extend(only_in(before, after).into_iter().map(|digest| (digest, version)));
        self.0.drain(..self.0.len().saturating_sub(ACL_REVOCATIONS_KEPT));
    }

    /// Keeps only the revocations after `version`.
    pub(crate) fn since(mut self, version: u64) -> Self {
        self.0.retain(|&(_, revoked_by)| revoked_by > version);
        self
    }

    pub(super) fn contains(&self, name: &[u8], grant: Grant<'_>) -> bool {
        let wanted = grant.digest(name);
        self.0.iter().any(|&(digest, _)| digest == wanted)
    }
}

/// Returns the sorted digests of the grants that `users` has and `others` lacks.
fn only_in(users: &Users, others: &Users) -> Vec<u64> {
    let mut digests = Vec::new();
    for user in users.all() {
        let kept = Vec::from_iter(others.get(user.name()).into_iter().flat_map(|other| Grant::all_of(other)));
        let lost = Grant::all_of(user).filter(|grant| !kept.contains(grant));
        digests.extend(lost.map(|grant| grant.digest(user.name())));
    }
    digests.sort_unstable();
    digests
}
