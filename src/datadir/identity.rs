//! Changes to a data directory's identity that an operator requests.

use std::path::Path;

use sha2::{Digest, Sha256};

use super::{
    DataDir, DataDirError, NODE_ID, RESTORED, has_marker, read_line, remove_if_present, set_cluster_id, set_marker,
    write_file,
};
use crate::types::NodeId;

const ADOPTED: &str = "ADOPTED";
const RENAMED: &str = "kvorum-identity";
/// The text of a `RESTORED` marker that [`DataDir::renew_identity`] has written. The next start removes the marker.
const BY_RENEWAL: &str = "renewed";

/// Gives an empty directory the identity of a lost node, from the next start on. Blocking.
pub(crate) fn adopt_identity(
    directory: &Path,
    name: &str,
    cluster: u128,
    peers: &[(NodeId, String)],
) -> Result<(), DataDirError> {
    set_marker(directory, ADOPTED, true)?;
    // Write the node ID first: without a cluster ID, the directory is still a valid empty node.
    write_file(directory, NODE_ID, name)?;
    set_cluster_id(directory, cluster, peers)
}

/// Returns the new and the former ID from the last [`DataDir::renew_identity`], if there was one.
pub(crate) fn renewed_identity(directory: &Path) -> Result<Option<(u128, u128)>, DataDirError> {
    let path = directory.join(RENAMED);
    let Some(line) = read_line(&path)? else { return Ok(None) };
    let parse = |id| u128::from_str_radix(id, 16).ok();
    let parsed = line.split_once(' ').and_then(|(new, former)| parse(new).zip(parse(former)));
    parsed.map(Some).ok_or_else(|| DataDirError::Damaged { path, reason: "it does not hold two IDs".to_owned() })
}

impl DataDir {
    /// Returns whether the node has just [adopted](adopt_identity) its identity. The first call with `has_shards`
    /// removes the marker, and is the last to return true. Blocking.
    pub(crate) fn is_newly_adopted(&self, has_shards: bool) -> Result<bool, DataDirError> {
        let is_marked = has_marker(&self.path, ADOPTED);
        if is_marked && has_shards {
            remove_if_present(&self.path.join(ADOPTED))?;
        }
        Ok(is_marked)
    }

    /// Gives a copied directory a new cluster ID and backup archive ID, to separate it from its original. A standalone
    /// server gets only the latter, and `node-id` never changes. Returns the new and the former ID. Blocking.
    ///
    /// The copies of all nodes of a cluster get the same ID from the same `label`. On a node that has peers and has not
    /// started since, a repeated call replaces the earlier label.
    pub(crate) fn renew_identity(&self, label: &str) -> Result<(u128, u128), DataDirError> {
        let (cluster, marker) = (self.cluster_id()?, read_line(&self.path.join(RESTORED))?);
        let has_not_started = marker.is_some_and(|text| text == BY_RENEWAL);
        let former = match (renewed_identity(&self.path)?, cluster) {
            (Some((_, former)), _) if has_not_started => former,
            (_, Some(id)) | (Some((id, _)), None) => id,
            (None, None) => id_of(&self.node_id),
        };
        let id = id_of(&format!("{former:032x} {label}"));
        write_file(&self.path, RENAMED, &format!("{id:032x} {former:032x}"))?;
        if self.has_peers()? {
            // The nodes' directories were copied at different times, so mark each as a restored, possibly older copy.
            write_file(&self.path, RESTORED, BY_RENEWAL)?;
        }
        if cluster.is_some() {
            set_cluster_id(&self.path, id, &self.peers()?)?;
        }
        Ok((id, former))
    }
}

fn id_of(text: &str) -> u128 {
    u128::from_le_bytes(*Sha256::digest(text).first_chunk().expect("SHA-256 has 32 bytes")).max(1)
}
