//! `kvorum restore`: chooses a mark, replays it into an RDB file, and loads that into the target.
//!
//! The target is not changed until the whole backup has been read and verified.

use std::path::PathBuf;

use anyhow::ensure;

use super::inspect::describe;
use super::storage::{Storage, work_directory};
use super::target::{self, Definitions, Dump};
use super::{differences, orders};
use crate::backup::{Details, Mark, Meta, Scope, Target, utc};
use crate::cli::progress::StatusLine;
use crate::cli::terminal::print;
use crate::cli::{ImportOptions, Node, import};
use crate::clock;
use crate::server::restore::{RdbOptions, Selection, write_rdb};
use crate::types::{UnixMs, human, text};

/// A warning is printed if the chosen mark is more than this before the requested time.
const CLOSE_MS: i64 = 5000;

#[derive(Debug)]
pub(super) enum Destination {
    Node(Node),
    File(PathBuf),
}

#[derive(Debug)]
pub(super) struct Restore {
    pub(super) storage: Storage,
    pub(super) point: Target,
    pub(super) scope: Scope,
    pub(super) selection: Selection,
    pub(super) ignores_keyspaces: bool,
    pub(super) destination: Destination,
    pub(super) work_dir: PathBuf,
    /// Allows deleting the target's keys. A partial restore only overwrites those of the same name.
    pub(super) replaces: bool,
    pub(super) keeps_users: bool,
    pub(super) keeps_settings: bool,
    pub(super) shifts_expiry: bool,
    pub(super) is_dry_run: bool,
}

impl Restore {
    pub(super) fn execute(&self) -> anyhow::Result<String> {
        let (runtime, archive) = self.storage.open()?;
        let plan = runtime.block_on(archive.choose_in(&self.point, self.scope))?;
        let label = plan.mark.label.as_ref().map(|label| format!(" ({})", describe(label))).unwrap_or_default();
        let description = format!("the state of {}", utc(plan.mark.time));
        print(format_args!("{} {description}{label}\n", if self.is_dry_run { "would restore" } else { "restoring" }));
        plan.warnings.iter().chain(&self.distance(&plan.mark)).for_each(warn);
        let source = match runtime.block_on(archive.meta(plan.chain, plan.mark.meta)) {
            Err(error) if error.is_damage() && self.scope.is_keys_only => None,
            read => Some(Meta::from_bytes(&read?)?),
        };
        let (meta, details) = source.clone().unwrap_or_default();
        let mut meta = if self.scope.is_keys_only { Meta::default() } else { meta };
        if self.keeps_settings || self.is_partial() {
            meta.settings.clear();
        }
        match &self.destination {
            Destination::Node(node) => self.check_target(node, &meta, source.as_ref())?,
            Destination::File(path) => ensure!(!path.exists(), "{} exists already", path.display()),
        }
        if let Some(prefix) = self.selection.prefix.as_ref().filter(|prefix| prefix.ends_with(b"*")) {
            warn(&format!("--prefix is not a pattern: '{}' matches only keys with that asterisk", text::key(prefix)));
        }
        if self.is_dry_run {
            return Ok(String::new());
        }

        let details = details.unwrap_or_default();
        let expiry_time = UnixMs(plan.mark.time.0 - details.clock_step_ms);
        let work = work_directory(&self.work_dir)?;
        let options = RdbOptions {
            path: match &self.destination {
                Destination::Node(_) => work.path().join("keys.rdb"),
                Destination::File(path) => path.clone(),
            },
            work_dir: work.path().to_owned(),
            shift_expiry_ms: if self.shifts_expiry { clock::now().0 - expiry_time.0 } else { 0 },
            libraries: if self.is_partial() { Vec::new() } else { meta.libraries },
            selection: self.selection.clone(),
            expiry_time,
        };
        let line = StatusLine::begin();
        let written = runtime.block_on(write_rdb(&archive, &plan, &options, &|progress| line.show(progress)))?;
        drop(line);
        written.warnings.iter().filter(|warning| !plan.warnings.contains(warning)).for_each(warn);

        let Destination::Node(node) = &self.destination else {
            written.portability_warning.iter().for_each(warn);
            let (keys, bytes, path) = (written.keys, human::bytes(written.bytes), options.path.display());
            let note = crate::cli::indexes::note(&details.indexes);
            return Ok(format!("wrote {keys} keys to {path} ({bytes}); an RDB file has no users or settings\n{note}"));
        };
        if self.is_partial() {
            ensure!(written.keys > 0, "the backup has no such keys; the target is unchanged");
            return self.merge(node, options.path);
        }
        let definitions = Definitions {
            keeps_libraries: self.scope.is_keys_only,
            users: Some(meta.users).filter(|_| !self.keeps_users && !self.scope.is_keys_only),
            settings: meta.settings,
            scripts: meta.scripts,
            indexes: Some(details.indexes).filter(|_| !self.scope.is_keys_only),
        };
        let (path, bytes, databases) = (&options.path, written.bytes, written.databases);
        let dump = Dump { description: &description, path, bytes, databases, definitions };
        // Query the target's backup status now: once its users are replaced, these credentials may no longer work.
        let without_backups =
            orders::storage_error(node).map(|why| format!("warning: the target has no backups: {why}"));
        let lines = target::restore(node, &dump, self.replaces)?.into_iter().chain(without_backups);
        Ok(lines.map(|line| line + "\n").collect())
    }

    fn is_partial(&self) -> bool {
        self.selection != Selection::default()
    }

    /// Checks that the target may be restored into, and prints how it differs from the source.
    fn check_target(&self, node: &Node, meta: &Meta, source: Option<&(Meta, Option<Details>)>) -> anyhow::Result<()> {
        let (mut connection, keyspaces) = target::check(node, self.replaces || self.is_partial())?;
        let Some(source) = source else { return Ok(()) };
        let mut found = differences::compare(source, &meta.settings, &mut connection, &keyspaces)?;
        if !self.keeps_users && !self.scope.is_keys_only && !self.is_partial() {
            found.lines.extend(differences::compare_users(&meta.users, &mut connection)?);
        }
        found.lines.iter().for_each(|line| print(format_args!("{line}\n")));
        ensure!(
            !found.endangers_keys || self.ignores_keyspaces,
            "the target could evict keys that a keyspace of the source protected. Add the keyspaces above to its \
             configuration, or pass --ignore-keyspaces"
        );
        Ok(())
    }

    /// Imports the file's keys into a target that stays open to clients.
    fn merge(&self, node: &Node, file: PathBuf) -> anyhow::Result<String> {
        let (node, replace) = (node.clone(), self.replaces);
        let (summary, is_complete) =
            import(&ImportOptions { file, source: None, node, db: None, replace, check: false, renames: Vec::new() })?;
        ensure!(is_complete, "{}", summary.trim_end());
        Ok(summary)
    }

    /// Returns a warning if the mark is not close to the requested time.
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
