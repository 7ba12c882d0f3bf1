//! Encrypts objects with the operator's keys.
//!
//! Each object has its own key, derived by HKDF-SHA256 from the operator's key and a random salt. Its blocks are
//! encrypted with AES-256-GCM, using the block number as the nonce. An empty final block is authenticated too, so
//! truncation is detected.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

use super::error::{ArchiveError, Result};
use crate::disk::text;

pub(super) const TAG_BYTES: usize = 16;
pub(super) const KEY_ID_BYTES: usize = 8;
/// Length of a *seal*: the key ID followed by the salt.
pub(super) const SEAL_BYTES: usize = KEY_ID_BYTES + 32;
const KEY_MIN_BYTES: usize = 32;

/// The operator's keys. The first encrypts new objects; without any, objects are written unencrypted.
#[derive(Clone, Default)]
pub(crate) struct Keys(Arc<[String]>);

/// Encrypts or decrypts the blocks of one object, in order.
pub(super) struct Cipher {
    key: LessSafeKey,
    blocks: u64,
}

fn key_id(key: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), b"kvorum backup key ID").as_ref()[..KEY_ID_BYTES]
        .to_vec()
}

/// Formats the key ID at the start of a seal for operators. It does not reveal the key.
pub(super) fn format_key_id(seal: &[u8]) -> String {
    hex::encode(&seal[..seal.len().min(KEY_ID_BYTES)])
}

impl Keys {
    /// Returns the ID of each key, in order.
    pub(crate) fn ids(&self) -> Vec<String> {
        self.0.iter().map(|key| format_key_id(&key_id(key))).collect()
    }

    /// Reads a file with one key per line.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let refuse = |why: &dyn std::fmt::Display| {
            let advice =
                "an existing archive needs its own keys; for a new one, create a key with 'openssl rand -hex 32'";
            ArchiveError::Configuration(format!(
                "cannot use the encryption key file {}: {why}; {advice}",
                path.display()
            ))
        };
        Self::parse(&text::read_secret(path).map_err(|error| refuse(&error))?).map_err(|why| refuse(&why))
    }

    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let lines = text.lines().map(str::trim);
        let keys: Arc<[String]> =
            lines.filter(|it| !it.is_empty() && !it.starts_with('#')).map(str::to_owned).collect();
        let is_key = |key: &String| key.len() >= KEY_MIN_BYTES && key.bytes().all(|byte| byte.is_ascii_graphic());
        if keys.is_empty() || !keys.iter().all(is_key) {
            Err("each line must be a key of at least 32 ASCII characters without spaces")
        } else {
            Ok(Self(keys))
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the key ID and a fresh salt for a new object's header, or `None` if there are no keys.
    pub(super) fn new_seal(&self) -> io::Result<Option<Vec<u8>>> {
        let Some(mut seal) = self.0.first().map(|key| key_id(key)) else { return Ok(None) };
        seal.resize(SEAL_BYTES, 0);
        SystemRandom::new().fill(&mut seal[KEY_ID_BYTES..]).map_err(|_| io::Error::other("no random numbers"))?;
        Ok(Some(seal))
    }

    /// Derives an object's cipher, or returns `None` if the seal names an unknown key. The whole header is an input to
    /// the derivation, so it is authenticated too.
    pub(super) fn cipher(&self, seal: &[u8], header: &[u8]) -> Option<Cipher> {
        let (id, salt) = seal.split_at(KEY_ID_BYTES);
        let secret = Salt::new(HKDF_SHA256, salt).extract(self.0.iter().find(|key| key_id(key) == id)?.as_bytes());
        let key = secret.expand(&[header], &AES_256_GCM).expect("a key is shorter than HKDF's limit").into();
        Some(Cipher { key: LessSafeKey::new(key), blocks: 0 })
    }
}

impl Cipher {
    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.blocks.to_le_bytes());
        self.blocks += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts a block whose uncompressed size is `length`, and appends the tag.
    pub(super) fn seal(&mut self, length: u32, block: &mut Vec<u8>) {
        let nonce = self.next_nonce();
        self.key.seal_in_place_append_tag(nonce, Aad::from(length.to_le_bytes()), block).expect("a block is short");
    }

    /// Decrypts a block from [`Self::seal`] in place. Returns whether it is authentic.
    pub(super) fn open(&mut self, length: u32, block: &mut Vec<u8>) -> bool {
        let nonce = self.next_nonce();
        let opened = self.key.open_in_place(nonce, Aad::from(length.to_le_bytes()), block).map(|plain| plain.len());
        opened.map(|bytes| block.truncate(bytes)).is_ok()
    }
}
