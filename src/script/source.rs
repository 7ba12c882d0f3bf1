//! The texts of scripts and libraries, found by their digests.
//!
//! A call names its text by SHA-256. Clients name scripts by SHA-1, of which collisions can be made: with those, replicas
//! would run different code.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::RwLock;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use sha2::{Digest, Sha256};

use super::header::name_of_library;
use super::usage::Usage;

/// The SHA-256 of a text.
pub type SourceId = [u8; 32];
/// A SHA-1 in lower-case hexadecimal digits.
pub type Sha1 = [u8; 40];

/// All texts that anybody in this process holds.
static SOURCES: RwLock<BTreeMap<SourceId, Weak<Source>>> = RwLock::new(BTreeMap::new());

/// The text of a script or a library. The process has each only once.
#[derive(Debug)]
pub struct Source {
    /// Its digest.
    pub id: SourceId,
    /// The text.
    pub text: Arc<[u8]>,
    usage: OnceLock<Usage>,
    /// Each loaded library with this text holds a clone.
    loads: Arc<()>,
}

impl Source {
    /// Registers a text for as long as it is referenced.
    pub fn of(text: &[u8]) -> Arc<Self> {
        let id: SourceId = Sha256::digest(text).into();
        let mut sources = SOURCES.write();
        let known = sources.entry(id).or_default();
        known.upgrade().unwrap_or_else(|| {
            let source = Arc::new(Self { id, text: text.into(), usage: OnceLock::new(), loads: Arc::default() });
            *known = Arc::downgrade(&source);
            source
        })
    }

    /// The text with a digest, if it is still referenced.
    pub fn find(id: &SourceId) -> Option<Arc<Self>> {
        SOURCES.read().get(id)?.upgrade()
    }

    /// What it may need of the server.
    pub fn usage(&self) -> &Usage {
        self.usage.get_or_init(|| Usage::of(&self.text))
    }

    /// Whether its first line is that of a function library. A shard's state depends on the answer.
    pub fn is_library(&self) -> bool {
        name_of_library(&self.text).is_ok()
    }

    /// Marks the text as that of a loaded library, for as long as the result is held.
    pub(super) fn mark_loaded(&self) -> Arc<()> {
        Arc::clone(&self.loads)
    }

    /// Whether a loaded library has this text. Shards keep the text of a deleted one for longer.
    pub(super) fn is_loaded(&self) -> bool {
        Arc::strong_count(&self.loads) > 1
    }

    /// The memory that it takes, with its places in tables.
    pub fn bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 512;
        self.text.len() + OVERHEAD_BYTES
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let mut sources = SOURCES.write();
        // The same text may have been registered again.
        if sources.get(&self.id).is_some_and(|known| known.strong_count() == 0) {
            sources.remove(&self.id);
        }
    }
}

pub(super) fn sha1_hex(text: &[u8]) -> Sha1 {
    let sum = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    std::array::from_fn(|at| b"0123456789abcdef"[usize::from(sum.as_ref()[at / 2] >> (4 - at % 2 * 4) & 15)])
}
