//! Finds the imported keys that the target has evicted. Eviction causes no error reply, and key counts do not reveal
//! it if the target has other keys, so the keys are noted in a temporary file and looked up at the end.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

use crate::cli::AdminError;
use crate::cli::pipeline::Pipeline;
use crate::types::{Db, UnixMs};

/// ```text
/// file := (database: u16 | expiry in ms: i64 | length of the key: u64 | key)*            little-endian
/// ```
pub(super) struct StoredKeys(BufWriter<File>);

fn in_file(error: io::Error) -> AdminError {
    AdminError::File { path: std::env::temp_dir(), message: format!("cannot note the imported keys: {error}") }
}

fn array<const N: usize>(input: &mut impl Read) -> Result<[u8; N], AdminError> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes).map_err(in_file)
}

impl StoredKeys {
    /// Returns `None` if the target is known not to evict.
    pub(super) fn for_target(target: &mut Pipeline) -> Result<Option<Self>, AdminError> {
        let info = target.ask(&[b"INFO", b"memory"])?.map(|reply| reply.text()).unwrap_or_default();
        // A keyspace may have a policy of its own.
        if info.contains("\nmaxmemory_policy:noeviction") && !info.contains("\nmem_keyspace_") {
            return Ok(None);
        }
        Ok(Some(Self(BufWriter::new(tempfile::tempfile().map_err(in_file)?))))
    }

    pub(super) fn add(&mut self, db: Db, key: &[u8], ends_at: UnixMs) -> Result<(), AdminError> {
        let parts = [&db.0.to_le_bytes()[..], &ends_at.0.to_le_bytes(), &(key.len() as u64).to_le_bytes(), key];
        parts.iter().try_for_each(|part| self.0.write_all(part)).map_err(in_file)
    }

    pub(super) fn for_each(
        self,
        mut visit: impl FnMut(Db, Vec<u8>, UnixMs) -> Result<(), AdminError>,
    ) -> Result<(), AdminError> {
        let mut file = BufReader::new(self.0.into_inner().map_err(|error| in_file(error.into_error()))?);
        file.rewind().map_err(in_file)?;
        while !file.fill_buf().map_err(in_file)?.is_empty() {
            let db = Db(u16::from_le_bytes(array(&mut file)?));
            let ends_at = UnixMs(i64::from_le_bytes(array(&mut file)?));
            let mut key = vec![0; u64::from_le_bytes(array(&mut file)?) as usize];
            file.read_exact(&mut key).map_err(in_file)?;
            visit(db, key, ends_at)?;
        }
        Ok(())
    }
}
