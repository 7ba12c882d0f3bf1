//! The first start on a data directory from before the last release.
//!
//! This build cannot work beside such nodes, so their cluster is upgraded by stopping all nodes and starting all. The
//! logs are left as they are: Raft commits or truncates their tails as usual, and each entry is executed at its own
//! level.

pub(super) mod memory_check;

use crate::bus::{self, Tls};
use crate::datadir::{self, DataDir, DataDirError};
use crate::level::Level;
use crate::runtime::join_all;

/// Fails if another node of the cluster is still running below the last release's level. Call this before anything is
/// written, so that the earlier version can start on the directory again.
///
/// A peer that gives no valid answer counts as stopped: its address may belong to a proxy or another program by now.
pub(super) async fn refuse_mixed_cluster(data_dir: &DataDir, tls: Option<&Tls>) -> anyhow::Result<()> {
    if datadir::level(data_dir.path())? >= Some(Level::LAST_RELEASE) || !data_dir.holds_data()? {
        return Ok(());
    }
    let peers = data_dir.peers()?;
    let levels = join_all(peers.iter().map(|(_, address)| bus::level_in_force_at(address, tls))).await;
    for ((_, address), level) in peers.iter().zip(levels) {
        if let Some(level) = level.filter(|&level| level < Level::LAST_RELEASE) {
            anyhow::bail!(
                "the node at {address} works at feature level {level}: {}. The data is unchanged, so the previous \
                 version can start on it",
                bus::UPGRADE_ADVICE
            );
        }
    }
    Ok(())
}

/// Marks what remains to be done for the directory's level, and then locks the builds before the last release out.
pub(super) fn begin_upgrade(data_dir: &DataDir, is_clustered: bool) -> Result<(), DataDirError> {
    let (path, level) = (data_dir.path(), datadir::level(data_dir.path())?);
    if level == Some(Level::SEARCH) {
        datadir::set_marker(path, memory_check::DUE, true)?;
    }
    // An empty directory gets the marker too, because its node may join a cluster whose upgrade is unfinished.
    if level < Some(Level::LAST_RELEASE) && is_clustered {
        datadir::set_marker(path, datadir::UPGRADING, true)?;
    }
    datadir::require_level(path, Level::LAST_RELEASE)
}
