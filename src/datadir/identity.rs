//! Operators' changes to the identity of a data directory.

use std::path::Path;

use sha2::{Digest, Sha256};

use super::{DataDir, DataDirError, NODE_ID, read_line, set_cluster_id, write_file};
use crate::types::NodeId;

const RENAMED: &str = "kvorum-identity";

/// Makes an empty directory that of a lost node, from the next start on. Blocking.
///
/// # Errors
/// When the directory cannot be written.
pub fn adopt_identity(
    directory: &Path,
    name: &str,
    cluster: u128,
    peers: &[(NodeId, String)],
) -> Result<(), DataDirError> {
    // With the name alone, the directory is still that of an empty node.
    write_file(directory, NODE_ID, name)?;
    set_cluster_id(directory, cluster, peers)
}

/// The ID and the label from the last [`DataDir::renew_identity`].
///
/// # Errors
/// When the file cannot be read.
pub fn renewed_identity(directory: &Path) -> Result<Option<(u128, String)>, DataDirError> {
    let path = directory.join(RENAMED);
    let Some(line) = read_line(&path)? else { return Ok(None) };
    let parsed =
        line.split_once(' ').and_then(|(id, label)| Some((u128::from_str_radix(id, 16).ok()?, label.to_owned())));
    parsed
        .map(Some)
        .ok_or_else(|| DataDirError::Damaged { path, reason: "it does not hold an ID and a name".to_owned() })
}

impl DataDir {
    /// Separates a copy from its original, and returns its new ID. All copies of a cluster's nodes get the same ID from the same
    /// label, and a repetition changes nothing. Blocking.
    pub fn renew_identity(&self, label: &str) -> Result<u128, DataDirError> {
        let cluster = self.cluster_id()?;
        let id = match renewed_identity(&self.path)? {
            Some((id, earlier)) if earlier == label => id,
            _ => {
                let original = cluster.map_or_else(|| self.node_id.clone(), |id| format!("{id:032x}"));
                let digest = Sha256::digest(format!("{original} {label}"));
                u128::from_le_bytes(*digest.first_chunk().expect("SHA-256 has 32 bytes")).max(1)
            }
        };
        write_file(&self.path, RENAMED, &format!("{id:032x} {label}"))?;
        if cluster.is_some() {
            set_cluster_id(&self.path, id, &self.peers()?)?;
        }
        Ok(id)
    }
}
