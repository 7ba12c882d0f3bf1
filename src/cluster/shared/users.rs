//! The cluster-wide list of ACL users.
//!
//! The list is a single metadata value. It is created by the first change to the users, or by the conversion of a
//! standalone server that has users. Until then, each node uses those in its configuration. Each change is a
//! transaction conditional on the epoch, so concurrent changes from two nodes are never lost.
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
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::SharedError;
use crate::acl::{Channels, Users};
use crate::bus::{Class, Handler, Target};
use crate::cluster::metadata::Transaction;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::limits::{ACL_CHANGES_KEPT, ACL_USERS_MAX_BYTES};
use crate::runtime::{self, join_all};
use crate::settings::{Setting, replace_file};
use crate::{clock, codec};

const USERS: &str = "acl/users";
const COPY: &str = "cluster-users";
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change waits for the other nodes to apply it.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long commands wait for the metadata leader to confirm the list.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(20);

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
pub type Obey = Box<dyn Fn(Users, bool) + Send + Sync>;

/// Keeps this node's users in sync with the cluster's list.
pub struct SharedUsers {
    node: Arc<ClusterNode>,
    obey: Obey,
    last_applied: tokio::sync::Mutex<List>,
    is_confirmed: AtomicBool,
    /// Whether the node started with neither metadata nor a copy of the list.
    is_newcomer: bool,
    /// When the first command began to wait for the confirmation.
    awaited_since: OnceLock<Instant>,
}

impl SharedUsers {
    /// Applies the copy in the data directory, and starts following the metadata. Fails if the copy is unreadable.
    pub fn start(node: &Arc<ClusterNode>, obey: Obey) -> Result<Arc<Self>, SharedError> {
        let path = copy_path(node);
        let list = match std::fs::read(&path).and_then(|bytes| codec::decode::<List>(&bytes)) {
            Ok(list) => {
                obey(list.users()?, true);
                list
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => List::default(),
            Err(error) => return Err(SharedError::UnreadableCopy(path, error)),
        };
        let shared = Arc::new(Self {
            node: Arc::clone(node),
            obey,
            is_newcomer: node.metadata().is_none() && list.version == 0,
            last_applied: list.into(),
            is_confirmed: AtomicBool::new(false),
            awaited_since: OnceLock::new(),
        });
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
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    pub async fn confirmed(&self) {
        while !self.is_confirmed() {
            sleep(RETRY).await;
        }
    }

    /// Returns whether commands must wait for the metadata leader to confirm the list, for at most `CONFIRM_TIMEOUT`.
    pub fn is_awaited(&self) -> bool {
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
    pub fn is_unknown(&self) -> bool {
        self.is_newcomer && !self.is_confirmed()
    }

    pub fn is_member(&self) -> bool {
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

    fn list(&self) -> Result<Option<List>, SharedError> {
        let value = self.node.metadata().and_then(|metadata| metadata.get(USERS));
        value.map(|value| codec::decode(&value)).transpose().map_err(SharedError::UndecodableUsers)
    }

    /// Applies the list in this node's metadata, if it is newer than the applied list or `is_current` is set.
    async fn follow(&self, is_current: bool) -> Result<(), SharedError> {
        let mut last_applied = self.last_applied.lock().await;
        let is_new = |list: &List| list.version > last_applied.version || (is_current && *list != *last_applied);
        let Some(list) = self.list()?.filter(is_new) else { return Ok(()) };
        (self.obey)(list.users()?, !self.is_confirmed());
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
    pub async fn change<T, E>(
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
            if self.node.state().is_none_or(|state| state.level < Level::PROGRAMS) {
                return Err(SharedError::UsersNeedLevel(Level::PROGRAMS));
            }
            let mut users = if list.version == 0 { own.clone() } else { list.users()? };
            let answer = match edit(&mut users) {
                Ok(answer) => answer,
                Err(error) => return Ok(Err(error)),
            };
            if !self.node.state().is_some_and(|state| users.are_readable_at(state.level)) {
                let needed = [Level::REDIS_8, Level::ORDER].into_iter().find(|&level| users.are_readable_at(level));
                return Err(SharedError::UsersNeedLevel(needed.unwrap_or(Level::TAKE_OVERS)));
            }
            list.text = users.text();
            if list.text.len() > ACL_USERS_MAX_BYTES {
                return Err(SharedError::UsersTooLarge);
            }
            list.version += 1;
            list.changes.insert(0, ticket);
            list.changes.truncate(ACL_CHANGES_KEPT);
            let value = codec::encode(&list)?;
            let transaction = Transaction::new(Some(epoch), vec![(USERS.to_owned(), Some(value))]);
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

fn copy_path(node: &ClusterNode) -> PathBuf {
    node.factory.dir.join(COPY)
}

/// Returns whether a password or user is set, on this node or for the cluster.
pub(in crate::cluster) fn has_users(node: &ClusterNode) -> bool {
    let is_set = |setting| !node.factory.settings.string(setting).is_empty();
    [Setting::Requirepass, Setting::Aclfile, Setting::Users].into_iter().any(is_set)
        || node.metadata().is_some_and(|metadata| metadata.get(USERS).is_some())
}
