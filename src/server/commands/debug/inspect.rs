//! `DEBUG` subcommands that inspect data.

use std::fmt::Write as _;
use std::sync::Arc;

use crate::clock;
use crate::cluster::node::errors::STILL_MIGRATING;
use crate::cluster::node::router::Router;
use crate::command::error::{NO_SUCH_KEY, NOT_INTEGER};
use crate::command::{CommandError, database};
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT};
use crate::resp::Reply;
use crate::runtime;
use crate::server::commands::call::{CANNOT_READ, Call, DONE, Executed, late_error};
use crate::storage::stored::Stored;
use crate::storage::{Address, Engine, HashRead, Object, digest};
use crate::types::number::parse_i64;
use crate::types::{Db, UnixMs};

/// DEBUG OBJECT estimates the size of a large value on disk from this many elements.
const SAMPLED_ELEMENTS: usize = 1024;
/// Redis's LRU clock has 24 bits.
const LRU_CLOCK_MASK: i64 = (1 << 24) - 1;

/// A subcommand that inspects keys on this node's replicas.
type Inspector = fn(&Keys, &mut Reply<'_>) -> Result<(), CommandError>;

pub(super) struct Keys {
    router: Arc<Router>,
    db: Db,
    names: Vec<Vec<u8>>,
}

/// Runs `look` once this node's replicas have applied all acknowledged writes, so that a client sees its own writes.
pub(super) fn look(call: &mut Call<'_>, look: Inspector) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let names = call.args[2..].iter().map(|name| name.to_vec()).collect();
    let mut keys = Keys { router: server.router(), db: call.session.db, names };
    Ok(Some(Box::pin(async move {
        let (mut out, deadline) = (Vec::new(), clock::instant() + FORWARD_TIMEOUT);
        let looked = loop {
            let looked = match keys.are_up_to_date().await {
                true => look(&keys, &mut Reply::new(&mut out, protocol)),
                false => Err(CANNOT_READ),
            };
            if !matches!(looked, Err(CommandError::Static(STILL_MIGRATING))) || clock::instant() >= deadline {
                break looked;
            }
            tokio::time::sleep(FORWARD_RETRY).await;
            (keys.router, out) = (server.router(), Vec::new());
        };
        looked.map_or_else(|error| late_error(protocol, &error.to_string()), |()| out.into())
    })))
}

impl Keys {
    async fn are_up_to_date(&self) -> bool {
        for name in &self.names {
            let Some(shard) = self.router.shard_of_key(name) else { return false };
            if !shard.catch_up().await {
                return false;
            }
        }
        true
    }

    fn first<T>(
        &self,
        look: impl FnOnce(&dyn Engine, Address<'_>, UnixMs) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        self.at(&self.names[0], look)
    }

    fn at<T>(
        &self,
        name: &[u8],
        look: impl FnOnce(&dyn Engine, Address<'_>, UnixMs) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let shard = self.router.shard_of_key(name).ok_or(CANNOT_READ)?;
        let store = shard.replica();
        let at = Address::new(self.db, name);
        if !store.owns(at.slot) {
            return Err(CommandError::Static(STILL_MIGRATING));
        }
        look(store.engine(at.db, at.key), at, shard.time.of_read(clock::now()))
    }
}

/// `DEBUG DIGEST`: a digest of all data. Each shard's leader scans its keys on a blocking thread.
pub(super) fn digest(call: &mut Call<'_>) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    Ok(Some(Box::pin(async move {
        match server.digest().await {
            Ok(digest) => format!("+{}\r\n", hex::encode(digest)).into_bytes().into(),
            Err(error) => late_error(protocol, &format!("ERR the digest failed: {error}")),
        }
    })))
}

/// `DEBUG DIGEST REPLICAS`: the shard ID, applied index and digest of each local replica, even a stale one.
pub(super) fn replica_digests(call: &mut Call<'_>) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    Ok(Some(Box::pin(async move {
        let shards: Vec<_> = server.router().shards().cloned().collect();
        let work = move || -> Result<Vec<_>, crate::storage::StorageError> {
            let of = |shard: &Arc<crate::shard::Shard>| {
                let (applied, digest) = shard.replica_digest(None);
                Ok((shard.id().0, applied.0, hex::encode(digest?)))
            };
            shards.iter().map(of).collect()
        };
        let failed = |error: &dyn std::fmt::Display| late_error(protocol, &format!("ERR the digest failed: {error}"));
        match runtime::run_blocking(work).await {
            Ok(Ok(digests)) => {
                let mut out = Vec::new();
                let mut reply = Reply::new(&mut out, protocol);
                reply.array(digests.len());
                for (shard, applied, digest) in digests {
                    reply.array(3);
                    reply.integer(i64::from(shard));
                    reply.integer(i64::try_from(applied).unwrap_or(i64::MAX));
                    reply.bulk(digest.as_bytes());
                }
                out.into()
            }
            Ok(Err(error)) => failed(&error),
            Err(error) => failed(&error),
        }
    })))
}

/// `DEBUG DIGEST-VALUE key …`. The digest does not depend on the key's name, and is all zeros for a missing key.
pub(super) fn digest_value(keys: &Keys, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let mut digests = Vec::with_capacity(keys.names.len());
    for name in &keys.names {
        digests.push(keys.at(name, |engine, at, now| match Stored::read(engine, at, now)? {
            Some((value, expires_at)) => Ok(digest::digest_stored(&value, expires_at)?),
            None => Ok([0; 20]),
        })?);
    }
    reply.array(digests.len());
    for digest in &digests {
        reply.simple(&hex::encode(digest));
    }
    Ok(())
}

/// `DEBUG OBJECT key`
pub(super) fn object(keys: &Keys, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let text = keys.first(|engine, at, now| {
        // Use the earliest time, to include a key that has expired but is not deleted yet.
        let bytes = match Stored::read(engine, at, UnixMs(i64::MIN))?.ok_or(NO_SUCH_KEY)?.0 {
            Stored::Whole(object) => serialized_bytes(&object),
            Stored::Large(_) => engine.memory_usage(at, SAMPLED_ELEMENTS, UnixMs(i64::MIN))?.unwrap_or(0),
        };
        let encoding = engine.encoding(at, UnixMs(i64::MIN))?.ok_or(NO_SUCH_KEY)?;
        let idle_seconds = engine.idle_seconds(at, now)?.unwrap_or(0);
        let accessed = (now.0 / 1000 - i64::try_from(idle_seconds).unwrap_or(0)) & LRU_CLOCK_MASK;
        Ok(format!(
            "Value at:{:#x} refcount:1 encoding:{encoding} serializedlength:{bytes} lru:{accessed} \
             lru_seconds_idle:{idle_seconds}",
            address_of(at),
        ))
    })?;
    reply.simple(&text);
    Ok(())
}

/// Returns a fake address derived from the key. Values move in memory, but tests expect a stable address.
fn address_of(at: Address<'_>) -> u64 {
    const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0100_0000_01b3;
    let bytes = at.db.0.to_le_bytes().into_iter().chain(at.key.iter().copied());
    let hash = bytes.fold(FNV_OFFSET, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME));
    // Give the hash the size and alignment of a user-space address.
    (hash >> 17) & !0xf
}

fn serialized_bytes(object: &Object) -> usize {
    let mut bytes = Vec::new();
    object.encode(&mut bytes);
    bytes.len()
}

/// `DEBUG SDSLEN key`
pub(super) fn sdslen(keys: &Keys, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let value = keys.first(|engine, at, now| {
        let is_int = engine.encoding(at, now)?.ok_or(NO_SUCH_KEY)? == "int";
        match engine.read_string(at, now) {
            Ok(Some(string)) if !is_int => Ok(Some(string.len())),
            Ok(_) => Ok(None),
            Err(error) if error.is_deterministic() => Ok(None),
            Err(error) => Err(error.into()),
        }
    })?;
    let length = value.ok_or(CommandError::Static("ERR Not an sds encoded string."))?;
    let (key_length, text) = (keys.names[0].len(), &mut String::new());
    // Writing to a string cannot fail.
    let _ = write!(
        text,
        "key_sds_len:{key_length}, key_sds_avail:0, key_zmalloc: {key_length}, \
         val_sds_len:{length}, val_sds_avail:0, val_zmalloc: {length}"
    );
    reply.simple(text);
    Ok(())
}

/// `DEBUG LISTPACK key`
pub(super) fn listpack(keys: &Keys, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let encoding = keys.first(|engine, at, now| engine.encoding(at, now)?.ok_or(NO_SUCH_KEY))?;
    if !encoding.starts_with("listpack") {
        return Err(CommandError::Static("ERR Not a listpack encoded object."));
    }
    reply.simple("Listpack structure printed on stdout");
    Ok(())
}

/// `DEBUG HTSTATS dbid`
pub(super) fn htstats(call: &mut Call<'_>) -> Executed {
    let number = parse_i64(call.args[2]).ok_or(NOT_INTEGER)?;
    let databases = call.server.shared().databases;
    let db = database(number, databases).map_err(|_| CommandError::Static("ERR Out of range database"))?;
    let count = call.server.count_keys(db).map_err(|_| CANNOT_READ)?;
    call.text(&format!("[Dictionary HT]\n{}[Expires HT]\n{}", table_stats(count.keys), table_stats(count.expires)))
}

/// `DEBUG HTSTATS-KEY key`
pub(super) fn htstats_key(keys: &Keys, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let fields = keys.first(|engine, at, now| {
        let encoding = engine.encoding(at, now)?.ok_or(NO_SUCH_KEY)?;
        if encoding != "hashtable" {
            return Err(CommandError::Static(
                "ERR The value stored at the specified key is not represented using an hash table",
            ));
        }
        Ok(engine.hash(at, now)?.map_or(0, |hash: HashRead<'_>| hash.len()))
    })?;
    reply.verbatim("txt", table_stats(fields).as_bytes());
    Ok(())
}

/// Formats Redis's hash table statistics, of which only the element count applies here.
fn table_stats(elements: u64) -> String {
    if elements == 0 {
        return "No stats available for empty dictionaries\n".to_owned();
    }
    format!("Hash table 0 stats (main hash table):\n number of elements: {elements}\n")
}

pub(super) fn structsize(call: &mut Call<'_>) -> Executed {
    let text = format!(
        "bits:{} client:{} object:{} ",
        usize::BITS,
        size_of::<crate::server::connection::clients::Client>(),
        size_of::<Object>()
    );
    call.reply().bulk(text.as_bytes());
    DONE
}
