//! Keeps a server or cluster from accepting writes after an operator has replaced it with `take-over --fence`.
//!
//! A node fences itself as soon as it reads the take-over in the archive. It also records the fence in the metadata,
//! for nodes that cannot read the archive, and in a file, because the metadata may be outdated after a restart.

use std::sync::atomic::Ordering::Relaxed;

use super::error::BackupError;
use super::knowledge::{FENCE_FILE, POLL};
use super::state::Backups;
use crate::backup::TakeOvers;
use crate::codec::{self, Decode, Encode};
use crate::runtime;
use crate::settings::replace_file;

/// The name of [`Succession`] in the metadata.
const NAME: &str = "backup/succession";

/// The numbers of the [take-overs](TakeOvers) that concern this cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Succession {
    /// This cluster's own last take-over. It is recorded before it is written to the archive.
    pub(super) own: u64,
    /// The number of the newest fencing take-over that any node has read in the archive.
    fence: u64,
    /// The fences of take-overs up to this number no longer apply.
    pub(super) lifted: u64,
}

impl Succession {
    fn is_fenced_by(self, fence: u64) -> bool {
        fence > self.lifted && fence != self.own
    }
}

impl Backups {
    /// Returns whether clients' writes must be refused.
    #[inline]
    pub(crate) fn is_fenced(&self) -> bool {
        self.fence.is_up.load(Relaxed)
    }

    pub(super) fn succession(&self) -> Succession {
        self.metadata().and_then(|metadata| codec::decode(&metadata.get(NAME)?).ok()).unwrap_or_default()
    }

    pub(super) async fn edit_succession(&self, edit: impl Fn(&mut Succession)) -> Result<(), BackupError> {
        self.edit_value(NAME, |stored: &mut Option<Succession>| edit(stored.get_or_insert_default())).await
    }

    /// Applies the fence of another cluster's take-over, if there is one.
    pub(super) async fn note_fence(&self, TakeOvers { last_fence, .. }: TakeOvers) -> Result<(), BackupError> {
        if !self.succession().is_fenced_by(last_fence) {
            return Ok(());
        }
        self.fence.seen.fetch_max(last_fence, Relaxed);
        self.update_fence().await;
        self.edit_succession(|it| {
            if it.is_fenced_by(last_fence) {
                it.fence = it.fence.max(last_fence);
            }
        })
        .await
    }

    /// Raises or lowers this node's fence to match the metadata and the last read of the archive. Only the task that
    /// checks the archive calls this.
    pub(super) async fn update_fence(&self) {
        let succession = self.succession();
        let known = [self.fence.seen.load(Relaxed), succession.fence];
        let fence = known.into_iter().filter(|&fence| succession.is_fenced_by(fence)).max();
        self.fence.seen.store(fence.unwrap_or(0), Relaxed);
        if self.fence.is_up.swap(fence.is_some(), Relaxed) == fence.is_some() {
            return;
        }
        match fence {
            Some(_) => {
                tracing::error!("refusing writes: another cluster has taken over the backup archive with a fence")
            }
            None => tracing::warn!("accepting writes again: the fence was lifted"),
        }
        let path = self.dir.join(FENCE_FILE);
        let save = move || match fence {
            Some(fence) => replace_file(&path, fence.to_string().as_bytes()),
            None => std::fs::remove_file(&path),
        };
        if let Ok(Err(error)) = runtime::run_blocking(save).await {
            tracing::warn!(%error, "cannot update the file {FENCE_FILE}");
        }
    }

    /// Lets all nodes accept writes again. The archive stays with its new writer.
    pub(crate) async fn unfence(&self) -> Result<(), BackupError> {
        if !self.is_fenced() {
            return Err(BackupError::NotReady("this node is not fenced".to_owned()));
        }
        let seen = self.fence.seen.load(Relaxed);
        self.edit_succession(|it| it.lifted = it.lifted.max(it.fence).max(seen)).await?;
        tokio::time::sleep(2 * POLL).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_fenced_neither_by_itself_nor_by_a_lifted_fence() {
        let succession = Succession { own: 30, fence: 0, lifted: 10 };
        assert_eq!([0, 10, 20, 30, 40].map(|fence| succession.is_fenced_by(fence)), [false, false, true, false, true]);
    }
}
