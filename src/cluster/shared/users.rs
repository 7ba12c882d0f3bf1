//! The cluster-wide list of ACL users.
//!
//! The list is a single metadata value. It exists as soon as any node has users, or below `Level::SHARED_ACCESS` from
//! the first change of users or members on. Until then, each node uses its own. Each change is a transaction
//! conditional on the epoch, so concurrent changes from two nodes are never lost.
//!
//! A node that starts with changed users in its configuration applies the changes to the list (`own_users`). Until
//! they are committed, it applies them to every list that it installs, so they take effect even without a majority.
//!
//! A node that starts or joins has stale metadata at first. Two measures keep it from authenticating clients against a
//! stale list:
//!
//! - The node keeps a copy of the list in its data directory, and applies it before serving any client.
//! - Commands wait until the metadata leader has confirmed that the list is current, for at most `CONFIRM_TIMEOUT`.
//!   They do not wait if no leader can be elected, because an operator must be able to connect and fix that. A joining
//!   node serves no data until the list is confirmed.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::error::SharedError;
use super::own_users::{Applied, OwnUsers, log_outdated};
use crate::acl::{Channels, Declared, Revoked, Users};
use crate::bus::{Class, Handler, Target};
use crate::cluster::metadata::Transaction;
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::limits::{ACL_CHANGES_KEPT, ACL_USERS_MAX_BYTES};
use crate::runtime::{self, join_all};
use crate::settings::{Setting, replace_file};
use crate::{clock, codec};

const USERS: &str = "acl/users";
const REVOKED: &str = "acl/revoked";
const COPY: &str = "cluster-users";
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change waits for the other nodes to apply it.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long commands wait for the metadata leader to confirm the list.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(20);
/// The pause between attempts to apply this node's configuration to the list.
const APPLY_RETRY: Duration = Duration::from_millis(100);

/// The list as stored in the metadata and in the local copy.
#[derive(Default, PartialEq, Encode, Decode)]
struct List {
    /// Incremented by each change.
    version: u64,
    /// A random ID for each recent change, so that a node that lost the leader's response can tell if it was committed.
    changes: Vec<u64>,
    /// The users, in ACL file format.
    text: Vec<u8>,
}

impl List {
    fn users(&self) -> Result<Users, SharedError> {
        Users::parse(&self.text, Channels::None, "").map_err(SharedError::InvalidUsers)
    }
}

/// Installs users on this node. The flag is set until the list is confirmed: until then, a client may have
/// authenticated with a password that the cluster had already removed.
pub(crate) type SetUsers = Box<dyn Fn(Users, bool) + Send + Sync>;

/// Keeps this node's users in sync with the cluster's list.
pub(crate) struct SharedUsers {
    node: Arc<ClusterNode>,
    set_users: SetUsers,
    last_applied: tokio::sync::Mutex<List>,
    /// This node's configuration, until the list includes its changes.
    pending: Mutex<Option<OwnUsers>>,
    refusal: OnceLock<SharedError>,
    is_confirmed: AtomicBool,
    /// Whether the node started with neither metadata nor a copy of the list.
    is_newcomer: bool,
    /// When the first command began to wait for the confirmation.
    awaited_since: OnceLock<Instant>,
}

impl SharedUsers {
    /// Applies the copy in the data directory, and starts following the metadata. Fails if the copy is unreadable.
    /// `declared` is the node's configuration, unless that is not to reach the cluster.
    pub(crate) fn start(
        node: &Arc<ClusterNode>,
        declared: Option<Declared>,
        set_users: SetUsers,
    ) -> Result<Arc<Self>, SharedError> {
        let previous = Applied::read(&node.factory.dir)?;
        let path = copy_path(node);
        let list = match std::fs::read(&path).and_then(|bytes| codec::decode::<List>(&bytes)) {
            Ok(list) => list,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => List::default(),
            Err(error) => return Err(SharedError::UnreadableCopy(path, error)),
        };
        let copied = (list.version > 0).then(|| list.users()).transpose()?;
        let shared = Arc::new(Self {
            node: Arc::clone(node),
            set_users,
            is_newcomer: node.metadata().is_none() && list.version == 0,
            last_applied: list.into(),
            pending: Mutex::new(declared.map(|declared| OwnUsers { declared, previous })),
            refusal: OnceLock::new(),
            is_confirmed: AtomicBool::new(false),
            awaited_since: OnceLock::new(),
        });
        copied.map(|users| shared.install(users)).transpose()?;
        let weak = Arc::downgrade(&shared);
        let catch_up: Handler = Arc::new(move |_| {
            let shared = weak.upgrade();
            Box::pin(async move {
                let shared = shared.ok_or("the node is shutting down")?;
                let node = Arc::clone(&shared.node);
                node.on_workers(async move {
                    shared.catch_up().await.map(|_| Vec::new().into()).map_err(|error| error.to_string())
                })
                .await
            })
        });
        node.bus.serve(services::USERS, catch_up);
        runtime::spawn(Arc::clone(&shared).follow_forever());
        Ok(shared)
    }

    /// Returns whether the node has had a current list since it started.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    pub(crate) async fn confirmed(&self) {
        while !self.is_confirmed() {
            sleep(RETRY).await;
        }
    }

    /// Returns whether commands must wait for the metadata leader to confirm the list, for at most `CONFIRM_TIMEOUT`.
    pub(crate) fn is_awaited(&self) -> bool {
        let node = &self.node;
        let Some(metadata) = node.metadata().filter(|_| !self.is_confirmed()) else { return false };
        let leader = metadata.group().leadership().borrow().leader;
        let voters = metadata.group().status().voters;
        let reached = voters.iter().filter(|voter| node.is_connected(**voter)).count();
        let reaches_leader = leader.is_some_and(|leader| leader != node.number && node.is_connected(leader));
        (reaches_leader || 2 * reached > voters.len())
            && self.awaited_since.get_or_init(Instant::now).elapsed() < CONFIRM_TIMEOUT
    }

    /// Returns whether the node has never had the cluster's users.
    pub(crate) fn is_unknown(&self) -> bool {
        self.is_newcomer && !self.is_confirmed()
    }

    /// Returns why the node must stop, if its configuration contradicts the cluster's users.
    pub(crate) fn refusal(&self) -> Option<&SharedError> {
        self.refusal.get()
    }

    pub(crate) fn is_member(&self) -> bool {
        self.node.bus.cluster() != 0
    }

    async fn follow_forever(self: Arc<Self>) {
        let mut watch = loop {
            let joined = self.node.joined.notified();
            match self.node.metadata() {
                Some(metadata) => break metadata.watch(),
                None => joined.await,
            }
        };
        let confirming = async {
            while !self.node.is_ending() && self.catch_up().await.is_err() {
                sleep(RETRY).await;
            }
            while !self.node.is_ending() && !self.apply_configuration().await.is_ok_and(|is_done| is_done) {
                sleep(APPLY_RETRY).await;
            }
        };
        let following = async {
            watch.mark_changed();
            while watch.changed().await.is_ok() {
                if let Err(error) = self.follow(self.is_confirmed()).await {
                    tracing::error!(%error, "cannot update the users; keeping the previous ones");
                }
            }
        };
        tokio::join!(confirming, following);
    }

    /// Applies every change committed before the call. Returns an epoch that includes them all.
    async fn catch_up(&self) -> Result<u64, SharedError> {
        let epoch = self.node.current_state().await?.epoch;
        self.follow(true).await?;
        self.is_confirmed.store(true, Ordering::Release);
        Ok(epoch)
    }

    /// Commits the changes of this node's configuration. Returns false if that must be retried later.
    async fn apply_configuration(&self) -> Result<bool, SharedError> {
        let Some(own) = self.pending.lock().clone() else { return Ok(true) };
        let (node, level) = (&self.node, self.node.state().ok_or(NodeError::NoMetadataYet)?.level);
        if self.list()?.is_none() && level >= Level::SHARED_ACCESS {
            share_own(node).await?;
        }
        let Some(list) = self.list()? else {
            self.record(&own, 0);
            let is_done = level >= Level::SHARED_ACCESS || own_users(node)?.is_none();
            let previous = Some(Applied { declared: own.declared.clone(), version: 0 });
            *self.pending.lock() = (!is_done).then_some(OwnUsers { previous, ..own });
            return Ok(is_done);
        };
        self.follow(true).await?;
        let edit = |users: &mut Users| {
            let revoked = revoked(node)?;
            own.apply(revoked.clone(), users)?;
            own.check(&revoked, users)
        };
        let mut users = list.users()?;
        let edited = match edit(&mut users) {
            Ok(()) if users.text() != list.users()?.text() => self.change(&users, edit).await.flatten(),
            edited => edited,
        };
        match edited {
            Ok(()) => {}
            Err(
                error @ (SharedError::OtherPassword(_)
                | SharedError::RevokedPassword(_)
                | SharedError::OpenCluster
                | SharedError::UsersTooLarge),
            ) => {
                let _ = self.refusal.set(error);
                return Ok(true);
            }
            Err(error) => return Err(error),
        }
        let last_applied = self.last_applied.lock().await;
        let users = last_applied.users()?;
        *self.pending.lock() = None;
        self.record(&own, last_applied.version);
        log_outdated(&own.declared, &users);
        // The installed users may include a configured change that a newer revocation has ruled out.
        self.install(users).map(|()| true)
    }

    /// Records that the list at `version` includes a configuration. One without users keeps the previous record, so
    /// that a start with a missing file is no change.
    fn record(&self, own: &OwnUsers, version: u64) {
        let applied = Applied { declared: own.declared.clone(), version };
        if own.previous.as_ref().is_none_or(|previous| *previous != applied && !own.declared.is_empty())
            && let Err(error) = applied.write(&self.node.factory.dir)
        {
            tracing::warn!(%error, "cannot record the configured users; the next start applies their changes again");
        }
    }

    /// Records a configuration that a command has just written from the list, or loaded into it.
    pub(crate) fn note_declared(&self, declared: &Declared) -> std::io::Result<()> {
        if let Some(own) = self.pending.lock().as_mut() {
            own.declared.clone_from(declared);
        }
        if self.is_member() { note_included(&self.node, declared) } else { Ok(()) }
    }

    fn install(&self, mut users: Users) -> Result<(), SharedError> {
        let pending = self.pending.lock().clone();
        if let Some(own) = pending {
            own.apply(revoked(&self.node)?, &mut users)?;
        }
        (self.set_users)(users, !self.is_confirmed());
        Ok(())
    }

    fn list(&self) -> Result<Option<List>, SharedError> {
        let value = self.node.metadata().and_then(|metadata| metadata.get(USERS));
        value.map(|value| codec::decode(&value)).transpose().map_err(SharedError::UndecodableUsers)
    }

    /// Applies the list in this node's metadata, if it is newer than the applied list or `is_current` is set.
    async fn follow(&self, is_current: bool) -> Result<(), SharedError> {
        let mut last_applied = self.last_applied.lock().await;
        let is_new = |list: &List| list.version > last_applied.version || (is_current && *list != *last_applied);
        let Some(list) = self.list()?.filter(is_new) else { return Ok(()) };
        self.install(list.users()?)?;
        let (path, bytes) = (copy_path(&self.node), codec::encode(&list));
        let written = runtime::run_blocking(move || replace_file(&path, &bytes?)).await;
        if let Err(error) = written.map_err(std::io::Error::other).flatten() {
            tracing::error!(
                %error,
                "cannot save the local copy of the cluster's users; a restart without the other nodes would use \
                 outdated users"
            );
        }
        *last_applied = list;
        Ok(())
    }

    /// Changes the users on all nodes, and returns once the reachable ones have applied the change. `edit` may be
    /// called several times, and starts from `own` if the cluster has no list yet.
    ///
    /// The inner error comes from `edit`. On any error nothing has changed, except possibly after
    /// [`SharedError::OutcomeUnknown`].
    pub(crate) async fn change<T, E>(
        &self,
        own: &Users,
        edit: impl Fn(&mut Users) -> Result<T, E>,
    ) -> Result<Result<T, E>, SharedError> {
        let (deadline, ticket) = (Instant::now() + CHANGE_TIMEOUT, clock::entropy());
        let unknown = |why: SharedError| SharedError::OutcomeUnknown(Box::new(why));
        let mut proposed = None;
        let answer = loop {
            let epoch = match self.catch_up().await {
                Ok(epoch) => epoch,
                Err(why) if Instant::now() >= deadline => {
                    return Err(if proposed.is_some() { unknown(why) } else { why });
                }
                Err(_) => {
                    sleep(RETRY).await;
                    continue;
                }
            };
            // If this list is newer than `epoch`, the transaction below is rejected and retried.
            let mut list = self.list()?.unwrap_or_default();
            match proposed.take() {
                Some((answer, _)) if list.changes.contains(&ticket) => break answer,
                Some((_, version)) if list.version >= version + ACL_CHANGES_KEPT as u64 => {
                    return Err(unknown(SharedError::ManyChanges));
                }
                Some(_) if Instant::now() >= deadline => return Err(SharedError::Contended),
                _ => {}
            }
            let before = if list.version == 0 { own.clone() } else { list.users()? };
            let mut users = before.clone();
            let answer = match edit(&mut users) {
                Ok(answer) => answer,
                Err(error) => return Ok(Err(error)),
            };
            list.text = users.text();
            if list.text.len() > ACL_USERS_MAX_BYTES {
                return Err(SharedError::UsersTooLarge);
            }
            list.version += 1;
            list.changes.insert(0, ticket);
            list.changes.truncate(ACL_CHANGES_KEPT);
            let mut changes = vec![(USERS.to_owned(), Some(codec::encode(&list)?))];
            if self.node.state().is_some_and(|state| state.level >= Level::SHARED_ACCESS) {
                let mut revoked = revoked(&self.node)?;
                revoked.note(&before, &users, list.version);
                changes.push((REVOKED.to_owned(), Some(codec::encode(&revoked)?)));
            }
            let transaction = Transaction::new(Some(epoch), changes);
            self.node.commit(transaction, deadline).await.map_err(|why| unknown(why.into()))?;
            proposed = Some((answer, list.version));
        };
        self.spread().await;
        Ok(Ok(answer))
    }

    /// Waits until the other connected nodes have applied the change, so that a new user works on them at once.
    async fn spread(&self) {
        let node = &self.node;
        let Some(state) = node.state() else { return };
        let others = state.nodes.keys().copied().filter(|&other| other != node.number && node.is_connected(other));
        let asking = others.map(|other| async move {
            // A node that does not respond applies the change when its metadata catches up.
            let _ = node
                .bus
                .call(&Target::from(other), Class::Forward, services::USERS, 0, Vec::new(), SPREAD_TIMEOUT)
                .await;
        });
        let asking: Vec<_> = asking.collect();
        join_all(asking).await;
    }
}

/// Returns the metadata change that gives a new cluster these users, or no list.
pub(in crate::cluster) fn first_list(users: Option<&Users>) -> Result<(String, Option<Vec<u8>>), SharedError> {
    let list = users.map(|users| List { version: 1, changes: Vec::new(), text: users.text() });
    if list.as_ref().is_some_and(|list| list.text.len() > ACL_USERS_MAX_BYTES) {
        return Err(SharedError::FirstUsersTooLarge);
    }
    Ok((USERS.to_owned(), list.as_ref().map(codec::encode).transpose()?))
}

/// Returns the users in force on this node, or `None` if it has only the unrestricted default user.
pub(in crate::cluster) fn own_users(node: &ClusterNode) -> Result<Option<Users>, SharedError> {
    let server = node.server.get().and_then(Weak::upgrade).ok_or(NodeError::NoMetadataYet)?;
    let parse = |text: &[u8]| Users::parse(text, Channels::None, "").map_err(SharedError::InvalidUsers);
    let text = server.users_text();
    (text != parse(b"")?.text()).then(|| parse(&text)).transpose()
}

/// Makes this node's users the cluster's, if it has any and the cluster has no list.
pub(in crate::cluster) async fn share_own(node: &ClusterNode) -> Result<(), SharedError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    while let Some(users) = own_users(node)? {
        let state = node.current_state().await?;
        if node.metadata().is_some_and(|metadata| metadata.get(USERS).is_some()) {
            break;
        }
        if Instant::now() >= deadline {
            return Err(SharedError::Contended);
        }
        node.commit(Transaction::new(Some(state.epoch), vec![first_list(Some(&users))?]), deadline).await?;
    }
    Ok(())
}

/// Records that the cluster's current users include a configuration of this node.
pub(crate) fn note_included(node: &ClusterNode, declared: &Declared) -> std::io::Result<()> {
    let value = node.metadata().and_then(|metadata| metadata.get(USERS));
    let version = value.map(|value| codec::decode::<List>(&value)).transpose()?.map_or(0, |list| list.version);
    Applied { declared: declared.clone(), version }.write(&node.factory.dir)
}

fn revoked(node: &ClusterNode) -> Result<Revoked, SharedError> {
    let value = node.metadata().and_then(|metadata| metadata.get(REVOKED));
    value.map_or_else(|| Ok(Revoked::default()), |value| codec::decode(&value).map_err(SharedError::UndecodableUsers))
}

fn copy_path(node: &ClusterNode) -> PathBuf {
    node.factory.dir.join(COPY)
}

/// Returns whether a password or user is set, on this node or for the cluster.
pub(in crate::cluster) fn has_users(node: &ClusterNode) -> bool {
    let is_set = |setting| !node.factory.settings.string(setting).is_empty();
    [Setting::Requirepass, Setting::Aclfile, Setting::Users].into_iter().any(is_set)
        || node.metadata().is_some_and(|metadata| metadata.get(USERS).is_some())
}
