//! `MIGRATE`: moves keys to another server.
//!
//! Redis blocks all clients during MIGRATE, but here other clients keep writing. So, unless COPY is given, the keys are
//! watched before they are dumped, and deleted by a transaction that is conditional on the watch. If any key has
//! changed, the keys are sent again. Keys in several slots are dumped and deleted by cross-shard transactions,
//! unless one shard owns all slots.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::call::{Call, Executed, late_error, late_ok};
use crate::certificates::{Names, Source};
use crate::cluster::node::ask;
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS, Route, Target};
use crate::command::error::SYNTAX;
use crate::command::{CommandError, CommandOutcome, CommandSpec, find};
use crate::ordered::IntoTree;
use crate::resp::client::push_request;
use crate::resp::{Protocol, ReplyReader};
use crate::runtime::block_in_place;
use crate::server::Server;
use crate::server::cross_shard::Watched;
use crate::server::dispatch::driven::{Single, execute_batch};
use crate::server::dispatch::transaction::Watches;
use crate::server::network::remote::{ErrorReply, Remote, connector};
use crate::server::replies::{CANNOT_SERVE_TEXT, lossy};
use crate::settings::Setting;
use crate::shard::{CLIENT_LEFT, CommandBatch, ExecuteOptions, Mailbox, WatchId};
use crate::storage::rdb::{self, Dialect};
use crate::types::slot::slot_of;
use crate::types::{Db, ReadPolicy, ShardId};

/// Maximum number of attempts when the keys keep changing.
const ATTEMPTS_MAX: usize = 5;
const TIMEOUT_DEFAULT_MS: u64 = 1000;

const KEY_AND_KEYS: &str = "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string";
const KEEP_CHANGING: CommandError = CommandError::Static(
    "TRYAGAIN the keys kept changing during MIGRATE; none were deleted here, and the target has stale copies",
);
/// The start of the error with which Redis and Valkey reject a payload of a newer RDB version.
const UNKNOWN_VERSION: &str = "ERR DUMP payload version";
const CANNOT_CONNECT: CommandError = CommandError::Static("IOERR error or timeout connecting to the client");
const CANNOT_WRITE: CommandError = CommandError::Static("IOERR error or timeout writing to target instance");
const CANNOT_READ: CommandError = CommandError::Static("IOERR error or timeout reading to target instance");

struct Migration {
    server: Arc<Server>,
    mailbox: Arc<Mailbox>,
    options: ExecuteOptions,
    db: Db,
    host: String,
    port: Option<u16>,
    timeout: Duration,
    /// The AUTH and SELECT commands to send after connecting.
    greeting: Vec<Vec<Vec<u8>>>,
    keys: BTreeSet<Vec<u8>>,
    copies: bool,
    replaces: bool,
    /// The keys that the target has accepted.
    sent: BTreeSet<Vec<u8>>,
}

/// Where the keys are dumped and deleted.
#[derive(Clone, Copy)]
enum Place<'a> {
    /// On their shard. The deletion is conditional on the watch.
    Shard(&'a Target, Option<WatchId>),
    /// Through the cross-shard driver. The deletion is conditional on the watches.
    Driver(&'a Watches),
}

fn spec(name: &str) -> &'static CommandSpec {
    find(name.as_bytes()).expect("it is in the table")
}

fn target_error(error: ErrorReply) -> CommandError {
    CommandError::Text(format!("ERR Target instance replied with error: {}", error.0.replace('\r', " ")))
}

/// `MIGRATE host port key db timeout [COPY] [REPLACE] [AUTH password | AUTH2 user password] [KEYS key …]`
pub(super) fn migrate(call: &mut Call<'_>) -> Executed {
    let args = call.args;
    let (mut copies, mut replaces, mut keys) = (false, false, &args[3..4]);
    let mut greeting = vec![vec![b"SELECT".to_vec(), args[4].to_vec()]];
    let mut rest = &args[6..];
    while let Some(option) = rest.split_off_first() {
        match &option.to_ascii_uppercase()[..] {
            b"COPY" => copies = true,
            b"REPLACE" => replaces = true,
            word @ (b"AUTH" | b"AUTH2") => {
                let secrets = rest.split_off(..if word == b"AUTH" { 1 } else { 2 }).ok_or(SYNTAX)?;
                greeting.insert(0, [&b"AUTH"[..]].iter().chain(secrets).map(|arg| arg.to_vec()).collect());
            }
            b"KEYS" if args[3].is_empty() => keys = std::mem::take(&mut rest),
            b"KEYS" => return Err(CommandError::Static(KEY_AND_KEYS)),
            _ => return Err(SYNTAX),
        }
    }
    let timeout_ms = u64::try_from(call.integer_at(5)?).ok().filter(|&ms| ms > 0).unwrap_or(TIMEOUT_DEFAULT_MS);
    call.integer_at(4)?;
    let router = call.server.router();
    let position = match router.route(spec("MIGRATE"), args) {
        Route::One(position) => Some(position),
        Route::CrossSlot if call.server.mode(&router, call.session).crosses_shards() => None,
        Route::NoShards => return Err(CommandError::Static(NO_SHARDS)),
        _ => return Err(CommandError::Static(CROSS_SLOT)),
    };
    let refusal = |key: &&[u8]| {
        call.server.refusal_without_keys(spec("MIGRATE"), Some(router.target(router.position_of_key(key))))
    };
    let refusal = match position {
        Some(position) => call.server.refusal_without_keys(spec("MIGRATE"), Some(router.target(position))),
        None => keys.iter().find_map(refusal),
    };
    if let Some(error) = refusal {
        return Err(error);
    }
    let policy =
        call.server.policy_for(call.session, call.session.db, keys.iter().copied()).stricter(ReadPolicy::Lease);
    let mut migration = Migration {
        server: Arc::clone(call.server),
        mailbox: call.session.client.mailbox.sibling(),
        options: ExecuteOptions { protocol: Protocol::Resp2, policy, count: false, ..call.session.options() },
        db: call.session.db,
        host: lossy(args[1]).into_owned(),
        port: lossy(args[2]).parse().ok(),
        timeout: Duration::from_millis(timeout_ms),
        greeting,
        keys: keys.iter().map(|key| key.to_vec()).into_set(),
        copies,
        replaces,
        sent: BTreeSet::new(),
    };
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        let done = match position {
            Some(position) => migration.run(router.target(position)).await,
            None => migration.run_across_slots().await,
        };
        match done {
            Ok(()) if migration.sent.is_empty() => b"+NOKEY\r\n".to_vec().into(),
            Ok(()) => late_ok(),
            Err(error) => late_error(protocol, &error.to_string()),
        }
    })))
}

impl Migration {
    async fn run(&mut self, target: &Target) -> Result<(), CommandError> {
        let Some(slot) = self.keys.first().filter(|_| !self.copies).map(|key| slot_of(key)) else {
            return self.send(Place::Shard(target, None)).await?.map_or(Ok(()), Err);
        };
        let (db, keys): (_, Vec<_>) = (self.db.0, self.keys.iter().cloned().collect());
        let watch = |shard: ShardId| ask::Question::Watch { shard: shard.0, db, keys: keys.clone(), to: None };
        for _ in 0..ATTEMPTS_MAX {
            let (owner, origin, number) = match self.server.ask_owner(slot, ReadPolicy::Lease, &watch).await {
                Ok((owner, ask::Reply::Watch(origin, number))) => (owner, origin, number),
                Ok(_) => return Err(CommandError::Static("ERR too many keys for one MIGRATE")),
                Err(_) => return Err(CommandError::Static(CANNOT_SERVE_TEXT)),
            };
            let has_moved = self.attempt(Place::Shard(&owner, Some(WatchId { origin, number }))).await;
            // If this request is lost, the watch eventually expires on the leader.
            let unwatch = ask::Question::Unwatch { shard: owner.id().0, watch: (origin, number) };
            drop(self.server.ask_leader(&owner, &unwatch).await);
            if has_moved? {
                return Ok(());
            }
        }
        Err(KEEP_CHANGING)
    }

    async fn run_across_slots(&mut self) -> Result<(), CommandError> {
        let watches = Watches::default();
        if self.copies {
            return self.send(Place::Driver(&watches)).await?.map_or(Ok(()), Err);
        }
        for _ in 0..ATTEMPTS_MAX {
            let keys: Vec<&[u8]> = self.keys.iter().map(Vec::as_slice).collect();
            let is_asked = self.server.watch_keys(self.db, &keys, &watches).await;
            let is_lost = watches.lock().lost;
            let has_moved = match (is_asked, is_lost) {
                (false, _) => Err(CommandError::Static(CANNOT_SERVE_TEXT)),
                (true, true) => Ok(false),
                (true, false) => self.attempt(Place::Driver(&watches)).await,
            };
            let list = std::mem::take(&mut *watches.lock());
            list.end(&self.server);
            if has_moved? {
                return Ok(());
            }
        }
        Err(KEEP_CHANGING)
    }

    /// Sends the keys, and deletes those that the target accepted. Returns `false` if a key changed in the meantime.
    async fn attempt(&mut self, place: Place<'_>) -> Result<bool, CommandError> {
        if self.mailbox.requester().is_some_and(|requester| !requester.make_unstoppable()) {
            return Err(CommandError::Static(CLIENT_LEFT));
        }
        let refusal = self.send(place).await?;
        if !self.sent.is_empty() {
            let mut batch = CommandBatch::default();
            batch.push_transaction(self.sent.len());
            self.sent.iter().for_each(|key| batch.push_write(spec("DEL"), self.db, &[b"DEL", key]));
            let mut watched = Vec::new();
            match place {
                Place::Shard(_, Some(watch)) => batch.require(watch),
                Place::Shard(_, None) => {}
                Place::Driver(watches) => watched = watches.lock().for_driver(),
            }
            let replies = self.execute(place, batch, watched).await;
            let unknown = |error| {
                CommandError::Text(format!(
                    "ERR outcome unknown: the target has the keys; deleting them here returned: {error}"
                ))
            };
            if ReplyReader::new(&replies.map_err(unknown)?).is_nil() {
                return Ok(false);
            }
        }
        refusal.map_or(Ok(true), Err)
    }

    /// Sends the current values of the keys. Returns the target's first error reply, if any.
    async fn send(&mut self, place: Place<'_>) -> Result<Option<CommandError>, CommandError> {
        let mut batch = CommandBatch::default();
        batch.push_transaction(2 * self.keys.len());
        for key in &self.keys {
            batch.push_read(spec("PTTL"), self.db, &[b"PTTL", key]);
            batch.push_read(spec("DUMP"), self.db, &[b"DUMP", key]);
        }
        let dumps = self.execute(place, batch, Vec::new()).await?;
        let mut dumps = ReplyReader::new(&dumps);
        dumps.array();
        let mut requests: Vec<Vec<Cow<'_, [u8]>>> = Vec::new();
        for key in &self.keys {
            let (mut ttl, mut dump) = (ReplyReader::new(dumps.raw()), ReplyReader::new(dumps.raw()));
            if let Some(error) = ttl.error().or(dump.error()) {
                return Err(CommandError::Text(lossy(error).into_owned()));
            }
            let (is_here, was_sent) = (!dump.is_nil(), self.sent.remove(key));
            if is_here {
                // RESTORE takes a TTL of 0 to mean no expiry, so a key that is about to expire gets 1 ms.
                let ttl_ms = u64::try_from(ttl.integer()).map_or(0, |ms| ms.max(1)).to_string();
                let mut restore =
                    vec![b"RESTORE".into(), key.clone().into(), ttl_ms.into_bytes().into(), dump.bulk().into()];
                restore.extend((self.replaces || was_sent).then(|| b"REPLACE".into()));
                requests.push(restore);
            } else if was_sent {
                requests.push(vec![b"DEL".into(), key.clone().into()]);
            }
        }
        if requests.is_empty() {
            return Ok(None);
        }
        let (mut remote, mut refusal) = (self.connect().await?, None);
        // The target's version is unknown, so a payload that it cannot read is retried in the other RDB dialects.
        let mut dialects: &[Dialect] = &[Dialect::Valkey, Dialect::Redis70];
        while !requests.is_empty() {
            let (mut bytes, next_dialect) = (Vec::new(), dialects.split_off_first());
            requests.iter().for_each(|request| push_request(&mut bytes, request));
            remote.send(&bytes).await.map_err(|_| CANNOT_WRITE)?;
            for mut request in std::mem::take(&mut requests) {
                match (remote.reply().await.map_err(|_| CANNOT_READ)?, next_dialect, &mut request[..]) {
                    (Ok(_), _, [_, key, _, ..]) => drop(self.sent.insert(key.to_vec())),
                    (Ok(_), ..) => {}
                    (Err(error), Some(&dialect), [_, _, _, payload, ..])
                        if error.0.starts_with(UNKNOWN_VERSION) && !rdb::exceeds_valkey(payload) =>
                    {
                        if let Ok(Some(converted)) = rdb::convert(payload, dialect) {
                            *payload = converted.into();
                        }
                        requests.push(request);
                    }
                    (Err(error), ..) => refusal = refusal.or(Some(target_error(error))),
                }
            }
        }
        Ok(refusal)
    }

    async fn connect(&self) -> Result<Remote, CommandError> {
        let port = self.port.ok_or(CANNOT_CONNECT)?;
        let mut remote = Remote::connect(&self.host, port, self.timeout).await.map_err(|_| CANNOT_CONNECT)?;
        let settings = &*self.server.settings;
        if settings.bool(Setting::TlsCluster) {
            let failed = |error: std::io::Error| {
                CommandError::Text(format!("IOERR with tls-cluster, the target must accept TLS on this port: {error}"))
            };
            // As in Redis and on the bus, any certificate from the cluster's CA is accepted, whatever its names.
            let path = settings.path(Setting::TlsCaCertFile);
            let tls = block_in_place(|| connector(settings, Source("tls-ca-cert-file", &path), Names::Ignored));
            remote = remote.secure(&self.host, &tls.map_err(failed)?).await.map_err(failed)?;
        }
        for request in &self.greeting {
            remote.call(request).await.map_err(|_| CANNOT_READ)?.map_err(target_error)?;
        }
        Ok(remote)
    }

    async fn execute(
        &self,
        place: Place<'_>,
        mut batch: CommandBatch,
        watches: Vec<Watched>,
    ) -> Result<Vec<u8>, CommandError> {
        let (mailbox, options) = (Arc::clone(&self.mailbox), self.options);
        let replies = match place {
            Place::Shard(target, _) => execute_batch(&self.server, target, &mut batch, &mailbox, options).await,
            Place::Driver(_) => {
                Single { is_redirected: false, batch, watches, mailbox, options, caller: None }
                    .at_driver(&self.server)
                    .await
            }
        };
        match replies.outcome {
            CommandOutcome::Failed(error) => Err(error),
            _ => Ok(replies.bytes.into_vec()),
        }
    }
}
