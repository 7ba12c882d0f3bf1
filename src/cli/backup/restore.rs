//! `kvorum restore`: chooses a mark, replays it into an RDB file, and hands that to the target.
//!
//! The target is not changed before the whole backup has been read and verified.

use std::path::PathBuf;

use anyhow::ensure;

use super::inspect::describe;
use super::storage::{Storage, work_directory};
use super::target::{self, Definitions, Dump};
use crate::backup::{Mark, Meta, Target, utc};
use crate::cli::Node;
use crate::cli::progress::StatusLine;
use crate::cli::terminal::print;
use crate::clock;
use crate::server::restore::{RdbOptions, write_rdb};
use crate::types::human;

/// A mark that is older than the requested time by more than this is pointed out.
const CLOSE_MS: i64 = 5000;

/// Where a backup is restored to.
#[derive(Debug)]
pub(super) enum Destination {
    Node(Node),
    File(PathBuf),
}

/// What to restore, and how.
#[derive(Debug)]
pub(super) struct Restore {
    pub(super) storage: Storage,
    pub(super) point: Target,
    pub(super) destination: Destination,
    pub(super) work_dir: PathBuf,
    /// The target's keys may be deleted.
    pub(super) replaces: bool,
    pub(super) keeps_users: bool,
    pub(super) keeps_settings: bool,
    pub(super) shifts_expiry: bool,
    pub(super) is_dry_run: bool,
}

impl Restore {
    pub(super) fn execute(&self) -> anyhow::Result<String> {
        let (runtime, archive) = self.storage.open()?;
        let plan = runtime.block_on(archive.choose(&self.point))?;
        let label = plan.mark.label.as_ref().map(|label| format!(" ({})", describe(label))).unwrap_or_default();
        let description = format!("the state of {}", utc(plan.mark.time));
        print(format_args!("{} {description}{label}\n", if self.is_dry_run { "would restore" } else { "restoring" }));
        plan.warnings.iter().chain(&self.distance(&plan.mark)).for_each(warn);
        match &self.destination {
            Destination::Node(node) => target::check(node, self.replaces)?,
            Destination::File(path) => ensure!(!path.exists(), "{} exists already", path.display()),
        }
        if self.is_dry_run {
            return Ok(String::new());
        }

        let meta = Meta::from_bytes(&runtime.block_on(archive.meta(plan.chain, plan.mark.meta))?)?;
        let work = work_directory(&self.work_dir)?;
        let options = RdbOptions {
            path: match &self.destination {
                Destination::Node(_) => work.path().join("keys.rdb"),
                Destination::File(path) => path.clone(),
            },
            work_dir: work.path().to_owned(),
            shift_expiry_ms: if self.shifts_expiry { (clock::now().0 - plan.mark.time.0).max(0) } else { 0 },
            libraries: meta.libraries,
        };
        let line = StatusLine::begin();
        let written = runtime.block_on(write_rdb(&archive, &plan, &options, &|progress| line.show(progress)))?;
        drop(line);
        written.warnings.iter().filter(|warning| !plan.warnings.contains(warning)).for_each(warn);

        let Destination::Node(node) = &self.destination else {
            written.portability_warning.iter().for_each(warn);
            let (keys, bytes, path) = (written.keys, human::bytes(written.bytes), options.path.display());
            return Ok(format!("wrote {keys} keys to {path} ({bytes}); an RDB file has no users or settings\n"));
        };
        let definitions = Definitions {
            users: Some(meta.users).filter(|_| !self.keeps_users),
            settings: meta.settings.into_iter().filter(|_| !self.keeps_settings).collect(),
            scripts: meta.scripts,
        };
        let (path, bytes, databases) = (&options.path, written.bytes, written.databases);
        let dump = Dump { description: &description, path, bytes, databases, definitions };
        Ok(target::restore(node, &dump, self.replaces)?.join("\n") + "\n")
    }

    /// A warning if the mark is not close to the time that was asked for.
    fn distance(&self, mark: &Mark) -> Option<String> {
        let Target::At(time) = &self.point else { return None };
        let earlier_ms = time.0 - mark.time.0;
        let earlier = human::duration(earlier_ms as f64 / 1000.0);
        (earlier_ms > CLOSE_MS).then(|| format!("the last restorable point before {} is {earlier} earlier", utc(*time)))
    }
}

fn warn(warning: &String) {
    print(format_args!("warning: {warning}\n"));
}
