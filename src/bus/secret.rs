//! The cluster's shared secret, and proofs that a node knows it without revealing it.

use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

pub(super) const PROOF_BYTES: usize = 32;
pub(super) const NONCE_BYTES: usize = 32;

/// An HMAC-SHA-256 over the handshake transcript. It covers both nonces, so it is valid for only one connection.
pub(super) type Proof = [u8; PROOF_BYTES];
pub(super) type Nonce = [u8; NONCE_BYTES];

/// One secret, or two during a rotation. Two nodes can connect if they share a secret, or if neither has any.
#[derive(Clone, Debug, Default)]
pub(crate) struct Secrets(Vec<hmac::Key>);

impl Secrets {
    pub(crate) fn new<'a>(texts: impl IntoIterator<Item = &'a str>) -> Self {
        Self(texts.into_iter().map(|text| hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes())).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn prove(&self, said: &[u8]) -> Vec<Proof> {
        self.0.iter().map(|key| proof(key, said)).collect()
    }

    /// Returns a set with only the secret that matches one of `proofs`, if there is one.
    pub(super) fn shared(&self, said: &[u8], proofs: &[Proof]) -> Option<Self> {
        let made = |key: &&hmac::Key| proofs.iter().any(|proof| hmac::verify(key, said, proof).is_ok());
        self.0.iter().find(made).map(|key| Self(vec![key.clone()]))
    }
}

fn proof(key: &hmac::Key, said: &[u8]) -> Proof {
    let tag = hmac::sign(key, said);
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

pub(super) fn nonce() -> std::io::Result<Nonce> {
    let mut nonce = Nonce::default();
    let filled = SystemRandom::new().fill(&mut nonce);
    filled.map_err(|_| std::io::Error::other("cannot get random bytes from the operating system"))?;
    Ok(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_in_common_is_found() {
        let (old, new) = (Secrets::new(["old"]), Secrets::new(["new"]));
        let both = Secrets::new(["new", "old"]);
        assert!(old.shared(b"said", &both.prove(b"said")).is_some());
        let shared = both.shared(b"said", &old.prove(b"said")).expect("the old one");
        assert_eq!(shared.prove(b"more"), old.prove(b"more"));
        assert!(new.shared(b"said", &old.prove(b"said")).is_none());
        assert!(old.shared(b"something else", &old.prove(b"said")).is_none());
        assert!(old.shared(b"said", &[]).is_none() && Secrets::default().shared(b"said", &[]).is_none());
    }

    #[test]
    fn secrets_are_not_printed_and_nonces_differ() {
        assert!(!format!("{:?}", Secrets::new(["hunter2"])).contains("hunter"));
        assert_ne!(nonce().expect("random"), nonce().expect("random"));
    }
}
