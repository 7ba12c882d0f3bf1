//! Helpers for tests on archives in temporary directories.

mod access;
mod choice;
mod history;
mod objects;
mod retention;

use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use tempfile::TempDir;

use super::names::Name;
use super::*;
use crate::types::{LogIndex, ShardId, SlotSet, UnixMs};

const CHAIN: ChainId = ChainId(0xc1);
const SHARD: ShardId = ShardId(1);

fn id(index: u64) -> EntryId {
    EntryId { term: 1 + index / 7, node: 3, index: LogIndex(index) }
}

fn entry(index: u64) -> Entry {
    Entry {
        id: id(index),
        payload: (!index.is_multiple_of(7)).then(|| Bytes::from(format!("write {index}").repeat(4))),
    }
}

fn header(shard: ShardId, index: u64) -> ImageHeader {
    let first_slots = SlotSet::default();
    ImageHeader {
        shard,
        last: id(index),
        first_slots,
        one_shard: false,
        in_cluster: true,
        databases: 16,
        tag_prefixes: String::new(),
    }
}

fn flush() -> Option<Label> {
    Some(Label::BeforeFlush { command: "flushall".to_owned(), user: "default".to_owned() })
}

/// A test archive in which each mark's time equals its log index.
struct Sample {
    dir: TempDir,
    archive: Archive,
}

impl Sample {
    async fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("an archive é ").tempdir().unwrap();
        let url = reqwest::Url::from_directory_path(dir.path()).unwrap();
        let archive = Archive::open(url.as_str(), &Access::default()).unwrap();
        assert_eq!(archive.claim(ArchiveId(7)).await.unwrap(), ArchiveId(7));
        Self { dir, archive }
    }

    fn file(&self, name: Name) -> PathBuf {
        self.dir.path().join(name.to_string())
    }

    async fn names(&self, folder: &str) -> Vec<Name> {
        self.archive.store.list(format!("{CHAIN}{folder}"), 0).await.unwrap().iter().map(|it| it.name).collect()
    }

    async fn image(&self, chain: ChainId, shard: ShardId, index: u64) {
        let write = move |out: &mut dyn std::io::Write| write!(out, "state at {index}");
        self.archive.put_image(chain, header(shard, index), write, |_| {}).await.unwrap();
    }

    async fn log(&self, chain: ChainId, shard: ShardId, first: u64, last: u64) {
        let segment = Segment { previous: id(first - 1), entries: (first..=last).map(entry).collect() };
        self.archive.put_segment(chain, shard, segment).await.unwrap();
    }

    async fn mark(&self, chain: ChainId, index: u64, label: Option<Label>) -> Mark {
        let meta = self.archive.put_meta(chain, UnixMs(index as i64 / 100), b"users".to_vec()).await.unwrap();
        Mark { time: UnixMs(index as i64), label, shards: [(SHARD, id(index))].into(), meta }
    }

    async fn marks(&self, chain: ChainId, marks: &[(u64, Option<Label>)], reached: Option<i64>) {
        let mut batch = Vec::new();
        for (index, label) in marks {
            batch.push(self.mark(chain, *index, label.clone()).await);
        }
        self.archive.put_marks(chain, &batch, reached.map(UnixMs)).await.unwrap();
    }

    async fn full(&self, chain: ChainId, image: u64, mark: u64) {
        self.image(chain, SHARD, image).await;
        let (images, mark) = ([(SHARD, LogIndex(image))].into(), self.mark(chain, mark, None).await);
        let manifest = Manifest { started: UnixMs(image as i64), images, bytes: 1, mark };
        self.archive.put_manifest(chain, &manifest).await.unwrap();
    }

    /// Creates an archive with a full backup at 12, segments up to 40, flushes at 18 and 25, and a mark at 45 that the
    /// log does not reach.
    async fn with_history() -> Self {
        let it = Self::new().await;
        for (first, last) in [(11, 20), (21, 30), (31, 40)] {
            it.log(CHAIN, SHARD, first, last).await;
        }
        it.full(CHAIN, 10, 12).await;
        it.marks(CHAIN, &[(15, Some(Label::Named("v1/é".to_owned()))), (18, flush())], None).await;
        it.marks(CHAIN, &[(22, None), (25, flush()), (28, None)], Some(18)).await;
        it.marks(CHAIN, &[(32, None), (38, None)], Some(28)).await;
        it.marks(CHAIN, &[(45, None)], Some(38)).await;
        it
    }

    /// Reads everything that a restore would, and returns the time of the chosen mark.
    async fn restore(&self, target: Target) -> Result<i64, ArchiveError> {
        let (plan, work) = (self.archive.choose(&target).await?, tempfile::tempdir().unwrap());
        assert_eq!(self.archive.meta(plan.chain, plan.mark.meta).await?, b"users");
        for shard in &plan.shards {
            let path = work.path().join("image");
            let (header, _) = self.archive.download_image(shard.image, &path, |_, _| {}).await?;
            assert_eq!(fs::read_to_string(path).unwrap(), format!("state at {}", header.last.index.0));
            let (mut log, mut entries) = (self.archive.log(shard, header.last), Vec::new());
            while let Some(more) = log.next().await? {
                entries.extend(more);
            }
            assert_eq!(entries, (header.last.index.0 + 1..=shard.end.index.0).map(entry).collect::<Vec<_>>());
        }
        Ok(plan.mark.time.0)
    }

    async fn refusal(&self, target: Target) -> String {
        self.restore(target).await.unwrap_err().to_string()
    }

    async fn problems(&self) -> Vec<String> {
        self.archive.verify(|_, _| {}).await.unwrap().problems.iter().map(ToString::to_string).collect()
    }
}

fn at(time: i64) -> Target {
    Target::At(UnixMs(time))
}
