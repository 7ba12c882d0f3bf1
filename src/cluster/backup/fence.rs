//! Keeps a server or cluster from accepting writes after an operator has replaced it with `take-over`.
//!
//! A node fences itself as soon as it reads the take-over in the archive. It also records the fence in the metadata,
//! for nodes that cannot read the archive, and in a file, because the metadata may be outdated after a restart.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::error::BackupError;
use super::knowledge::{FENCE_FILE, POLL};
use super::options::is_s3;
use super::state::Backups;
use crate::backup::{ArchiveId, TakeOvers};
use crate::codec::{self, Decode, Encode};
use crate::runtime;
use crate::settings::replace_file;

/// The name of [`Succession`] in the metadata.
const NAME: &str = "backup/succession";
/// The timeout of a read of the take-overs, and the longest time between the starts of two reads.
pub(super) const READ_MAX: Duration = Duration::from_secs(5);
const FIRST_READ_POLL: Duration = Duration::from_millis(5);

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

    /// Waits for the first read of the take-overs, for at most `READ_MAX`. A server that was replaced while it was down
    /// learns of its fence only from that read.
    pub(crate) async fn wait_for_fence(&self) {
        let has_archive = self.record().is_some_and(|record| record.is_claimed && record.url == self.options.url);
        let deadline = Instant::now() + READ_MAX;
        while has_archive && !self.is_fenced() && !self.fence.has_looked.load(Relaxed) && Instant::now() < deadline {
            sleep(FIRST_READ_POLL).await;
        }
    }

    /// Raises this node's fence if another cluster's take-over demands it. Does not wait for the metadata.
    pub(super) async fn note_take_overs(&self, id: ArchiveId, TakeOvers { last, last_fence }: TakeOvers) {
        *self.fence.newest.lock() = Some((id, last));
        let succession = self.succession();
        if last > succession.own && succession.is_fenced_by(last_fence) {
            let changing = self.fence.changing.lock().await;
            self.fence.seen.fetch_max(last_fence, Relaxed);
            drop(changing);
            self.update_fence().await;
        }
    }

    /// Records this node's fence in the metadata, for the other nodes.
    pub(super) async fn share_fence(&self) -> Result<(), BackupError> {
        let seen = self.fence.seen.load(Relaxed);
        if seen == 0 {
            return Ok(());
        }
        self.edit_succession(|it| {
            if it.is_fenced_by(seen) {
                it.fence = it.fence.max(seen);
            }
        })
        .await
    }

    /// Raises or lowers this node's fence to match the metadata and the last read of the archive.
    pub(super) async fn update_fence(&self) {
        let _changing = self.fence.changing.lock().await;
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
        sleep(2 * POLL).await;
        Ok(())
    }
}

/// Polls for the next take-over. The checks of the archive would find it too, but a slow listing or renewal can delay
/// them for longer than a take-over waits.
pub(super) async fn watch_forever(backups: Arc<Backups>) {
    while !backups.is_ending() {
        let (began, newest) = (Instant::now(), *backups.fence.newest.lock());
        if let Some((id, last)) = newest {
            // A call to a hung mount cannot be cancelled, and each further call would take another thread.
            let limit = if is_s3(&backups.options.url) { READ_MAX } else { Duration::MAX };
            // The checks of the archive report errors.
            if let Ok(Ok(Some(next))) = timeout(limit, backups.archive.take_over_after(id, last)).await {
                backups.note_take_overs(id, next).await;
            }
        }
        sleep_until(began + backups.check_interval().min(READ_MAX)).await;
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
