//! `kvorum restore`: chooses a mark, replays it into an RDB file, and loads that into the target.
//!
//! The target is not changed until the whole backup has been read and verified.

use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use tokio::runtime::Runtime;

use super::inspect::describe;
use super::storage::{Storage, work_directory};
use super::target::{self, Definitions, Dump};
use super::{differences, orders};
use crate::backup::{Archive, ArchiveError, Details, Mark, Meta, Scope, Target, utc};
use crate::cli::progress::StatusLine;
use crate::cli::terminal::print;
use crate::cli::{ImportOptions, Node, import};
use crate::clock;
use crate::server::restore::{RdbOptions, Selection, write_rdb};
use crate::types::{UnixMs, human, text};

/// A warning is printed if the chosen mark is more than this before the requested time.
const CLOSE_MS: i64 = 5000;
/// The name of the mark that `--before-flush` sets on the archive's writer.
const MARK_BEFORE_RESTORE: &str = "before-restore";
/// The mark that brings the last flush into the archive. A restore that stops early must not hide the other one.
const MARK_OF_SEARCH: &str = "before-flush-search";

/// Which users the target has after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Users {
    /// The newest that are known, so that revoked access stays revoked: the target's own if it writes the archive, and
    /// otherwise those of the archive's newest mark.
    Newest,
    Keep,
    OfInstant,
}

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
    pub(super) users: Users,
    pub(super) keeps_settings: bool,
    pub(super) shifts_expiry: bool,
    pub(super) is_dry_run: bool,
}

impl Restore {
    pub(super) fn execute(&self) -> anyhow::Result<String> {
        let (runtime, archive) = self.storage.open()?;
        let is_writer = self.is_writer(&runtime, &archive)?;
        self.catch_up(is_writer, MARK_OF_SEARCH)?;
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
        let restores_settings = !self.keeps_settings && !self.is_partial();
        meta.settings.retain(|(name, value)| restores_settings && !crate::settings::is_removed(name, value));
        let users = self.choose_users(&runtime, &archive, is_writer, std::mem::take(&mut meta.users))?;
        match &self.destination {
            Destination::Node(node) => self.check_target(node, &meta, users.as_deref(), source.as_ref())?,
            Destination::File(path) => ensure!(!path.exists(), "{} exists already", path.display()),
        }
        if let Some(prefix) = self.selection.prefix.as_ref().filter(|prefix| prefix.ends_with(b"*")) {
            warn(&format!("--prefix is not a pattern: '{}' matches only keys with that asterisk", text::key(prefix)));
        }
        if self.is_dry_run {
            return Ok(String::new());
        }
        self.catch_up(is_writer, MARK_BEFORE_RESTORE)?;

        let details = details.unwrap_or_default();
        let expiry_time = UnixMs(plan.mark.time.0 - details.clock_step_ms);
        let work = work_directory(&self.work_dir)?;
        let options = RdbOptions {
            path: match &self.destination {
                Destination::Node(_) => work.path().join("keys.rdb"),
                Destination::File(path) => path.clone(),
            },
            work_dir: work.path().to_owned(),
            shift_expiry_ms: if self.shifts_expiry { clock::now().0 - expiry_time.0 } else { details.clock_step_ms },
            libraries: if self.is_partial() { Vec::new() } else { meta.libraries },
            indexes: if self.is_partial() { Vec::new() } else { details.indexes.clone() },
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
            users,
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

    /// Returns whether the target is the archive's writer.
    fn is_writer(&self, runtime: &Runtime, archive: &Archive) -> anyhow::Result<bool> {
        let Destination::Node(node) = &self.destination else { return Ok(false) };
        let Some(own) = orders::own_backups(node)? else { return Ok(false) };
        Ok(runtime.block_on(archive.has_backups_of(&own.chain, own.last_full))?)
    }

    /// If the writer's last flush is wanted, waits until the archive has all its writes, under a mark with this name.
    fn catch_up(&self, is_writer: bool, mark: &str) -> anyhow::Result<()> {
        // An unfinished restore allows no mark, and has kept out the clients that could flush.
        if let Destination::Node(node) = &self.destination
            && is_writer
            && self.point == Target::BeforeFlush
            && orders::own_backups(node)?.is_some_and(|own| own.is_continuous)
            && !target::is_closed(node)?
        {
            orders::archive_as(node, mark).map_err(|error| {
                anyhow!(
                    "the last flush may not be in the archive yet: {error}. Fix the backups, or pass --at or --mark"
                )
            })?;
        }
        Ok(())
    }

    /// Returns the ACL file for the target, or `None` if it keeps its users.
    fn choose_users(
        &self,
        runtime: &Runtime,
        archive: &Archive,
        is_writer: bool,
        of_instant: Vec<u8>,
    ) -> anyhow::Result<Option<Vec<u8>>> {
        if self.scope.is_keys_only || self.is_partial() || matches!(self.destination, Destination::File(_)) {
            return Ok(None);
        }
        match self.users {
            Users::OfInstant => Ok(Some(of_instant)),
            Users::Newest if !is_writer => match runtime.block_on(archive.newest_meta(self.scope.chain)) {
                Ok(bytes) => Ok(Some(Meta::from_bytes(&bytes)?.0.users)),
                Err(error @ ArchiveError::Storage { .. }) => Err(error.into()),
                Err(error) => Err(anyhow!(
                    "cannot tell which users have been revoked since that instant: {error}. Pass --keep-users to leave \
                     the target's users as they are, or --restore-users for those of that instant"
                )),
            },
            Users::Newest | Users::Keep => Ok(None),
        }
    }

    /// Checks that the target may be restored into, and prints how it differs from the source.
    fn check_target(
        &self,
        node: &Node,
        meta: &Meta,
        users: Option<&[u8]>,
        source: Option<&(Meta, Option<Details>)>,
    ) -> anyhow::Result<()> {
        let (mut connection, keyspaces) = target::check(node, self.replaces || self.is_partial())?;
        let Some(source) = source else { return Ok(()) };
        let mut found = differences::compare(source, &meta.settings, &mut connection, &keyspaces)?;
        if let Some(users) = users {
            found.lines.extend(differences::compare_users(users, &mut connection)?);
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
        let (summary, is_complete) = import(&ImportOptions::of_file(file, node.clone(), self.replaces))?;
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
