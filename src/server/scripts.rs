//! The compiled scripts and function libraries of the process.
//!
//! The source of libraries is stored in the metadata. In a cluster, so is the source of scripts from SCRIPT LOAD. The
//! compiled forms here are updated from the metadata lazily, on access.
//!
//! | metadata key | value |
//! |---|---|
//! | `lua/library/NAME` | the source |
//! | `lua/script/SHA1` | the source |
//! | `lua/flushed` | a random number that each SCRIPT FLUSH replaces |

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::{Instant, timeout_at};

use super::Server;
use crate::acl::{Context, Denial};
use crate::clock;
use crate::cluster::metadata::state::Changes;
use crate::cluster::metadata::{Metadata, MetadataError, Transaction};
use crate::cluster::node::errors::NodeError;
use crate::command::{CommandError, CommandSpec};
use crate::limits::{LIBRARIES_MAX_BYTES, SCRIPT_LOAD_MAX_MS, SHARED_SCRIPTS_MAX, SHARED_SCRIPTS_MAX_BYTES};
use crate::script::{Budget, Catalog, Invocation, Libraries, Library, Program, Sha1};
use crate::server::access::audit;
use crate::settings::{Setting, Settings};
use crate::stats::scripts::ScriptObserver;
use crate::types::Db;

pub(super) const LIBRARY: &str = "lua/library/";
pub(super) const SCRIPT: &str = "lua/script/";
const FLUSHED: &str = "lua/flushed";
/// Timeout for changing the metadata or catching up with it, including retries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Known {
    pub(super) scripts: Catalog,
    pub(super) libraries: Libraries,
    /// The metadata epoch that `scripts` and `libraries` reflect.
    epoch: u64,
    pub(super) flushed: Option<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct Scripts {
    known: RwLock<Known>,
    /// The metadata of a standalone server.
    alone: OnceLock<Arc<Metadata>>,
    /// Serializes the calls of `change_metadata`, so that they do not conflict with each other.
    changing: tokio::sync::Mutex<()>,
    steps: AtomicU64,
    memory_bytes: AtomicUsize,
    /// `DEBUG SET-DISABLE-DENY-SCRIPTS`
    pub(super) may_debug: AtomicBool,
}

impl Scripts {
    pub(super) fn apply_settings(&self, settings: &Settings) {
        self.steps.store(settings.unsigned(Setting::ScriptMaxSteps), Relaxed);
        self.memory_bytes.store(settings.unsigned(Setting::ScriptMaxMemory) as usize, Relaxed);
    }

    pub(super) fn budget(&self) -> Budget {
        Budget { steps: self.steps.load(Relaxed), memory_bytes: self.memory_bytes.load(Relaxed) }
    }
}

/// Starts the time limit for loading the Lua sources of one request on this thread. The returned closure reports
/// whether the limit is exceeded.
pub(super) fn load_timer() -> impl Fn() -> bool {
    let (allowed, begun, used) = (Duration::from_millis(SCRIPT_LOAD_MAX_MS), clock::instant(), clock::processor_time());
    // Check elapsed time first: reading the CPU time takes a system call.
    move || begun.elapsed() > allowed && clock::processor_time() > used + allowed
}

/// A failed metadata commit. The outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommitError {
    #[error(transparent)]
    Cluster(#[from] NodeError),
    #[error(transparent)]
    Standalone(#[from] MetadataError),
    #[error(transparent)]
    Encoding(#[from] std::io::Error),
    #[error("timed out writing the metadata")]
    TimedOut,
}

pub(super) fn check_library_bytes(bytes: usize) -> Result<(), CommandError> {
    if bytes > LIBRARIES_MAX_BYTES {
        let text = format!("ERR the total size of all function libraries is limited to {LIBRARIES_MAX_BYTES} bytes");
        return Err(CommandError::Text(text));
    }
    Ok(())
}

impl Known {
    fn follow(&mut self, metadata: &Metadata) {
        let followed = std::mem::replace(&mut self.epoch, metadata.epoch());
        let flushed = metadata.get(FLUSHED);
        if flushed != self.flushed {
            (self.scripts, self.flushed) = (Catalog::default(), flushed);
        }
        let found = if let Some(changed) = metadata.changed_since(followed, LIBRARY) {
            changed.keys().for_each(|name| _ = self.libraries.remove(name));
            changed.into_values().flatten().map(Err).collect()
        } else {
            let before = std::mem::take(&mut self.libraries);
            metadata.map_prefixed(LIBRARY, |name, text| {
                before.get(name).filter(|library| *library.source.text == *text).cloned().ok_or_else(|| text.to_vec())
            })
        };
        for library in found {
            if let Err(error) =
                library.or_else(|text| Library::load(&text, &|| false)).and_then(|it| self.libraries.add(&it))
            {
                tracing::error!(%error, "cannot load a function library");
            }
        }
    }
}

impl Server {
    pub(super) fn start_scripts(self: &Arc<Self>, alone: Option<&Arc<Metadata>>) {
        alone.map(|metadata| self.scripts.alone.get_or_init(|| Arc::clone(metadata)));
        self.counters.scripts.observer.get_or_init(|| Box::new(Observer(Arc::downgrade(self))));
    }

    pub(super) fn metadata(&self) -> Option<&Arc<Metadata>> {
        self.scripts.alone.get().or_else(|| self.cluster.as_ref()?.metadata())
    }

    /// Returns the scripts and libraries, after updating them from this node's metadata.
    pub(super) fn known_scripts(&self) -> RwLockReadGuard<'_, Known> {
        let known = self.scripts.known.read();
        let Some(metadata) = self.metadata().filter(|metadata| metadata.epoch() != known.epoch) else { return known };
        drop(known);
        let mut known = self.scripts.known.write();
        known.follow(metadata);
        RwLockWriteGuard::downgrade(known)
    }

    /// Returns the cached script with this source, or compiles and caches it. `is_loaded` is true for SCRIPT LOAD.
    pub(super) fn script_with_text(&self, text: &[u8], is_loaded: bool) -> Result<Arc<Program>, CommandError> {
        let known = self.known_scripts().scripts.with_text(text).cloned();
        let script = match known {
            Some(script) if !is_loaded => return Ok(script),
            Some(script) => script,
            None => Program::script(text, &load_timer()).map_err(CommandError::Text)?,
        };
        self.scripts.known.write().scripts.add(&script, is_loaded);
        Ok(script)
    }

    pub(super) fn script_named(&self, name: &[u8]) -> Option<Arc<Program>> {
        let mut name = Sha1::try_from(name).ok()?;
        name.make_ascii_lowercase();
        let known = self.known_scripts().scripts.named(&name).cloned();
        known.or_else(|| {
            let text = self.metadata()?.get(&format!("{SCRIPT}{}", String::from_utf8_lossy(&name)))?;
            self.script_with_text(&text, true).ok()
        })
    }

    /// Stores a script in the metadata for all nodes, evicting other scripts if the shared cache is full.
    pub(super) async fn share_script(&self, script: &Program) -> Result<(), CommandError> {
        let (name, text) = (format!("{SCRIPT}{}", script.name), &script.source.text);
        if self.metadata().is_some_and(|metadata| metadata.get(&name).is_some()) {
            return Ok(());
        }
        self.change_metadata(|metadata| {
            let others = metadata.map_prefixed(SCRIPT, |other, text| (format!("{SCRIPT}{other}"), text.len()));
            let (before, behind) = others.split_at(others.partition_point(|(other, _)| *other < name));
            let (mut changes, mut bytes) = (Changes::new(), text.len());
            // Keep the scripts whose digests follow the new one's, wrapping around. This is as good as random eviction.
            for (index, (other, length)) in behind.iter().chain(before).enumerate() {
                bytes += length;
                if index + 1 >= SHARED_SCRIPTS_MAX || bytes > SHARED_SCRIPTS_MAX_BYTES {
                    changes.push((other.clone(), None));
                }
            }
            changes.push((name.clone(), Some(text.to_vec())));
            Ok(changes)
        })
        .await
    }

    /// Clears the script cache on all nodes.
    pub(super) async fn flush_scripts(&self) -> Result<(), CommandError> {
        if self.cluster.is_none() {
            self.scripts.known.write().scripts = Catalog::default();
            return Ok(());
        }
        self.change_metadata(|metadata| {
            let mut changes = metadata.map_prefixed(SCRIPT, |name, _| (format!("{SCRIPT}{name}"), None));
            changes.push((FLUSHED.to_owned(), Some(clock::entropy().to_le_bytes().to_vec())));
            Ok(changes)
        })
        .await
    }

    /// Changes the libraries on all nodes. `edit` gets the result of `select`, and is called again after a conflict.
    pub(super) async fn change_libraries(
        &self,
        select: impl Fn(&Libraries) -> Libraries,
        edit: impl Fn(&mut Libraries) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        self.change_metadata(|_| {
            let known = self.known_scripts();
            let (before, all_bytes) = (select(&known.libraries), known.libraries.bytes());
            drop(known);
            let mut after = before.clone();
            edit(&mut after)?;
            check_library_bytes(all_bytes - before.bytes() + after.bytes())?;
            let gone = before.iter().filter(|old| after.get(&old.name).is_none()).map(|old| (old, None));
            let new = after.iter().filter(|new| before.get(&new.name).is_none_or(|old| old.source.id != new.source.id));
            let changed = gone.chain(new.map(|new| (new, Some(new.source.text.to_vec()))));
            Ok(changed.map(|(library, text)| (format!("{LIBRARY}{}", library.name), text)).collect())
        })
        .await
    }

    /// Waits until this node has every metadata change that was acknowledged before this call.
    pub(super) async fn catch_up_with_metadata(&self) -> Result<(), NodeError> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while let Some(node) = self.cluster.as_ref()
            && let Err(error) = node.current_epoch().await
        {
            if Instant::now() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY).await;
        }
        Ok(())
    }

    /// Commits the changes that `decide` computes from the current metadata, and retries after a conflict.
    pub(super) async fn change_metadata(
        &self,
        decide: impl Fn(&Metadata) -> Result<Changes, CommandError>,
    ) -> Result<(), CommandError> {
        let metadata = self.metadata().ok_or(CommandError::Static("CLUSTERDOWN this node is not in a cluster"))?;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let mut proposed = Changes::new();
        let unknown = |why| CommandError::Text(format!("ERR outcome unknown: {why}"));
        let changing = async {
            let _turn = self.scripts.changing.lock().await;
            loop {
                if let Some(node) = self.cluster.as_ref() {
                    while node.current_epoch().await.is_err() {
                        tokio::time::sleep(RETRY).await;
                    }
                }
                // After a lost response, the resent transaction conflicts with its first attempt, which has succeeded.
                if !proposed.is_empty() && proposed.iter().all(|(name, value)| metadata.get(name) == *value) {
                    return Ok(());
                }
                let epoch = metadata.epoch();
                proposed = decide(metadata)?;
                let transaction = Transaction::new(Some(epoch), proposed.clone());
                if proposed.is_empty()
                    || self.commit_metadata(metadata, transaction, deadline).await.map_err(unknown)?
                {
                    return Ok(());
                }
            }
        };
        timeout_at(deadline, changing).await.unwrap_or_else(|_| {
            let outcome = if proposed.is_empty() { "CLUSTERDOWN nothing was changed" } else { "ERR outcome unknown" };
            Err(CommandError::Text(format!("{outcome}: {}", CommitError::TimedOut)))
        })
    }

    /// Commits a metadata transaction. Returns `false` on a conflict. After an error the outcome is unknown.
    pub(super) async fn commit_metadata(
        &self,
        metadata: &Metadata,
        transaction: Transaction,
        deadline: Instant,
    ) -> Result<bool, CommitError> {
        match self.cluster.as_ref() {
            Some(node) => Ok(node.commit_everywhere(transaction, deadline).await?),
            None => match metadata.transact(transaction).await {
                Err(MetadataError::Conflict) => Ok(false),
                other => Ok(other.map(|()| true)?),
            },
        }
    }
}

struct Observer(Weak<Server>);

impl ScriptObserver for Observer {
    fn executed(&self, _: &'static CommandSpec, db: Db, args: &[&[u8]]) {
        if let Some(server) = self.0.upgrade().filter(|server| server.monitors.any()) {
            server.monitors.show_of_script(db, args);
        }
    }

    fn denied(&self, user: &[u8], denial: &Denial) {
        if let Some(server) = self.0.upgrade() {
            // Client libraries parse the `client-info` field, and fail if it is empty.
            server.log_denial_of("id=0", user, denial, Context::Lua);
        }
    }

    fn flushed(&self, request: &[&[u8]], command: &CommandSpec) {
        let Some((server, (invocation, request))) = self.0.upgrade().zip(Invocation::split(request)) else { return };
        let (user, address) = invocation.caller();
        server.backups.get().inspect(|backups| backups.label_reserved_mark(command.name, user, address));
        let address = if address.is_empty() { b"unknown" } else { address };
        let words = [command.name.as_bytes(), b"in", invocation.kind.spec().name.as_bytes(), request[1]];
        let entry = audit::Entry::new(audit::Event::Flush, user, address.escape_ascii(), &words);
        server.audit.log(&entry, audit::Outcome::Ok);
    }
}
