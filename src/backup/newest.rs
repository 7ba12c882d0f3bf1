//! What an archive knows about the time after a restored mark: later flushes, the users, and its writer.

use super::archive::Archive;
use super::catalog::Chain;
use super::error::{ArchiveError, Result};
use super::meta::LastFlush;
use super::names::Name;
use super::objects::{ChainId, Mark};
use super::time::utc;
use crate::types::UnixMs;

impl Archive {
    /// Returns the chain's newest mark, even if the segments do not reach it.
    async fn last_mark(&self, chain: &Chain) -> Result<Option<Mark>> {
        let full = chain.fulls.last().map(|full| &full.mark);
        let last = self.last_mark_from(chain.id, full.map(|mark| mark.time).unwrap_or_default()).await?;
        Ok(last.or_else(|| full.cloned()))
    }

    /// Fails if a flush followed the one that `labelled` precedes.
    pub(super) async fn check_is_last_flush(
        &self,
        chains: &[Chain],
        labelled: Option<(ChainId, UnixMs)>,
    ) -> Result<()> {
        for chain in chains.iter().skip_while(|chain| labelled.is_some_and(|(id, _)| id != chain.id)) {
            let Some(mark) = self.last_mark(chain).await? else { continue };
            let meta = match self.meta(chain.id, mark.meta).await {
                // `--keys-only` must work in an archive that has lost its meta objects.
                Err(ArchiveError::Missing(_)) => continue,
                read => read?,
            };
            if let Some(LastFlush { time, command, user, .. }) = LastFlush::in_meta(&meta)
                && labelled.is_none_or(|(_, marked)| marked < time)
            {
                return Err(ArchiveError::NoMark(format!(
                    "the archive has no mark right before the last flush, {command} by user '{}' at {}; pass --at with \
                     an earlier time",
                    user.escape_debug(),
                    utc(time)
                )));
            }
        }
        Ok(())
    }

    /// Returns the `meta` object of the newest mark, in the chain `only` or in the whole archive.
    pub(crate) async fn newest_meta(&self, only: Option<ChainId>) -> Result<Vec<u8>> {
        let mut catalog = self.outline().await?;
        catalog.chains.retain(|chain| only.is_none_or(|only| only == chain.id));
        // A chain without a full backup has no known position, so it competes by time.
        let from = catalog.chains.iter().rposition(|chain| !chain.fulls.is_empty()).unwrap_or(0);
        let mut marks = Vec::new();
        for chain in &catalog.chains[from..] {
            marks.extend(self.last_mark(chain).await?.map(|mark| (mark.time, chain.id, mark.meta)));
        }
        let none = || ArchiveError::NoMark("the archive has no mark".to_owned());
        let (time, chain, meta) = marks.into_iter().max().ok_or_else(none)?;
        // A later full backup that cannot be decrypted hides the newest mark.
        catalog.locked.check(|name| matches!(name, Name::Manifest(_, started) if started > time))?;
        self.meta(chain, meta).await
    }

    /// Returns whether the archive has the chain with this ID, or the full backup with this one.
    pub(crate) async fn has_backups_of(&self, chain: &str, full: UnixMs) -> Result<bool> {
        let chains = self.outline().await?.chains;
        Ok(chains.iter().any(|it| it.id.to_string() == chain || it.fulls.iter().any(|it| it.started == full)))
    }
}
