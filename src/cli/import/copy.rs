//! Copies the keys of a running server or cluster, and then compares both sides.
//!
//! This does not use replication, which managed services forbid. So concurrent writes are not copied; the comparison
//! only reveals them.

use std::collections::{BTreeMap, HashMap};

use twox_hash::XxHash3_128;

use super::ImportOptions;
use super::sender::Sender;
use super::source::{Part, Source};
use super::tally::Tally;
use crate::cli::keys::{Dumped, Dumper, Peer};
use crate::cli::pipeline::Pipeline;
use crate::cli::{AdminError, Node, indexes, terminal};
use crate::clock;
use crate::storage::Object;
use crate::storage::digest::{Digest, digest_value};
use crate::storage::rdb::file::{Entry, translate_payload};
use crate::storage::rdb::{self, value_of};
use crate::types::{Db, UnixMs, text};

/// The tolerance for clock skew between both sides, and for the error of an expiry computed from a TTL.
const TIME_SLACK_MS: i64 = 5000;
/// Maximum number of differing keys to list.
const DIFFERENCES_SHOWN_MAX: u64 = 20;

/// The expiry of each copied key, keyed by a hash of its database and name.
type Copied = HashMap<[u8; 16], UnixMs>;
pub(super) const NEVER: UnixMs = UnixMs(i64::MAX);

fn hash(db: Db, key: &[u8]) -> [u8; 16] {
    XxHash3_128::oneshot_with_seed(db.0.into(), key).to_le_bytes()
}

/// Returns a time slightly in the future. A key that expires before then may already be gone on only one side.
pub(super) fn horizon() -> UnixMs {
    UnixMs(clock::now().0 + TIME_SLACK_MS)
}

/// Runs the copy. Returns the text to print, and `false` if keys are missing that `tally` does not count.
pub(super) fn copy(node: &Node, options: &ImportOptions, tally: &mut Tally) -> Result<(String, bool), AdminError> {
    let mut source = Source::open(node, options.db)?;
    let mut parts = source.parts()?;
    let (libraries, commands) = definitions(&mut source.connect(&node.address)?.connection, options.db, tally)?;
    if options.check {
        tally.functions = libraries.len() as u64;
        commands.iter().for_each(|it| tally.index(it, indexes::check(it).map_err(|why| why.to_string())));
        check(&mut source, &mut parts, tally)?;
        report(&parts);
        // A check may run while clients still write, so missing keys are tolerated if the key count changed during the
        // scan.
        let is_listed = parts.iter().flat_map(|part| &part.shortfall).all(|shortfall| shortfall.has_changed);
        return Ok((format!("{}, {} keys{}\n", node.address, tally.read, tally.notes()), is_listed));
    }
    let mut sender = Sender::open(&options.node, options.replace, tally)?;
    let what = options.db.map_or_else(|| "all databases".to_owned(), |db| format!("only database {db}"));
    terminal::print(format_args!(
        "copying {what} from {} to {}\nAll writers of the source must stop first: later changes are not copied.\n",
        node.address, options.node.address
    ));
    libraries.iter().try_for_each(|text| sender.library(text))?;
    commands.iter().try_for_each(|command| sender.index(command))?;
    let copied = copy_keys(&mut source, &mut parts, &mut sender)?;
    let (verdict, is_equal) = match tally.has_all_keys() || options.accepts_loss {
        true => compare(&mut source, &options.node, copied)?,
        false => ("keys were skipped, so both sides were not compared".to_owned(), false),
    };
    Ok((format!("{}\n{verdict}\n", tally.summary()), is_equal))
}

/// Reads the function libraries, and the commands that create the search indexes. Accounts for those that it cannot.
fn definitions(
    source: &mut Pipeline,
    only: Option<u16>,
    tally: &mut Tally,
) -> Result<(Vec<Vec<u8>>, Vec<indexes::Command>), AdminError> {
    let libraries = match source.libraries() {
        Err(AdminError::Refused { message, .. }) => {
            tally.miss(&format!("cannot read the function libraries: {message}; the user needs +function|dump"));
            Vec::new()
        }
        libraries => libraries?,
    };
    let listing = if only.unwrap_or(0) == 0 { indexes::list(source)? } else { indexes::Listing::default() };
    listing.missing.iter().for_each(|what| tally.miss(what));
    Ok((libraries, listing.commands))
}

/// For each database of each primary, warns if SCAN missed keys. Otherwise prints its key count, if there are several
/// such databases and this one has keys.
fn report(parts: &[Part]) {
    for Part { address, db, keys, shortfall } in parts {
        match shortfall {
            Some(shortfall) => terminal::print(format_args!("{shortfall}\n")),
            None if *keys > 0 && parts.len() > 1 => {
                terminal::print(format_args!("{address} has {keys} keys in database {}\n", db.0))
            }
            None => {}
        }
    }
}

fn decode(payload: &[u8]) -> anyhow::Result<Object> {
    Ok(rdb::restore(&translate_payload(payload)?)?)
}

/// Returns whether to store a DUMP payload. Accounts for the parts of it that would be lost.
fn admits(tally: &mut Tally, db: Db, key: &[u8], payload: &[u8]) -> bool {
    if rdb::has_module_data(payload) {
        tally.miss(&format!(
            "skipped the data that a module has attached to key {} in database {}",
            text::key(key),
            db.0
        ));
    }
    tally.admits(db, key, payload)
}

fn check(source: &mut Source<'_>, parts: &mut [Part], tally: &mut Tally) -> Result<(), AdminError> {
    source.walk(parts, "checked", |dumper, db, keys| {
        dumper.dump(keys.iter().map(Vec::as_slice), |key, (payload, _)| {
            tally.read += 1;
            if admits(tally, db, key, &payload) {
                decode(&payload).err().inspect(|error| tally.fail(db, key, &error.to_string()));
            }
            Ok(())
        })
    })
}

/// Returns the time at which the last field of a hash expires. Returns `NEVER` unless all its fields have an expiry.
fn end_of_fields(payload: &[u8]) -> UnixMs {
    match rdb::has_field_expiries(payload).then(|| rdb::restore(payload)) {
        Some(Ok(Object::ExpiringHash(fields))) => {
            fields.iter().map(|it| it.expires_at.unwrap_or(NEVER)).max().unwrap_or(NEVER)
        }
        _ => NEVER,
    }
}

fn copy_keys(source: &mut Source<'_>, parts: &mut [Part], sender: &mut Sender<'_>) -> Result<Copied, AdminError> {
    let mut copied = Copied::new();
    let walked = source.walk(parts, "copied", |dumper, db, keys| {
        dumper.dump(keys.iter().map(Vec::as_slice), |key, (payload, expires_at)| {
            let translated = translate_payload(&payload);
            let last_field = translated.as_deref().map_or(NEVER, end_of_fields);
            if copied.insert(hash(db, key), expires_at.unwrap_or(NEVER).min(last_field)).is_some() {
                return Ok(());
            }
            match translated {
                Ok(_) if !admits(sender.tally, db, key, &payload) => {}
                Ok(payload) => {
                    let value = value_of(&payload).expect("a payload has a footer");
                    sender.key(Entry {
                        db,
                        key: key.to_vec(),
                        expires_at,
                        idle_seconds: None,
                        frequency: None,
                        value,
                    })?;
                }
                Err(error) => sender.tally.fail(db, key, &error.to_string()),
            }
            Ok(())
        })
    });
    let sent = walked.and_then(|()| sender.finish());
    if sent.is_err() && !copied.is_empty() {
        terminal::print("INCOMPLETE: the target has only some keys; repeat the import with --replace\n");
    }
    sent.map(|()| copied)
}

/// Returns the encoding-independent digest and the expiry of a key. Returns `None` for a hash whose fields all expire
/// before `horizon`.
fn fingerprint((payload, expires_at): Dumped, horizon: UnixMs) -> Option<(Option<Digest>, UnixMs)> {
    let mut object = decode(&payload).ok();
    if let Some(Object::ExpiringHash(fields)) = &mut object {
        fields.retain(|field| field.expires_at.is_none_or(|at| at > horizon));
        fields.first()?;
    }
    Some((object.map(|object| digest_value(&object, None)), expires_at.unwrap_or(NEVER)))
}

/// Warns if the target has more keys than the source. That is not an error, because several sources may be merged.
fn report_surplus(parts: &[Part], target: &Node) -> Result<(), AdminError> {
    let (mut peer, mut listed) = (Peer::open(target.clone())?, BTreeMap::<Db, u64>::new());
    parts.iter().for_each(|part| *listed.entry(part.db).or_default() += part.keys);
    for (db, keys) in listed {
        // Ignore errors: the target's user need not be allowed to count keys.
        if let Ok(own) = peer.select(db).and_then(|()| peer.key_count())
            && own > keys
        {
            let (surplus, db) = (own - keys, db.0);
            terminal::print(format_args!(
                "warning: the target has {surplus} more keys in database {db}, which were not compared\n"
            ));
        }
    }
    Ok(())
}

/// Reads both sides again. Returns the text of the verdict, and whether they are equal.
fn compare(source: &mut Source<'_>, target_node: &Node, mut copied: Copied) -> Result<(String, bool), AdminError> {
    let (mut target, mut compared, mut different) = (None, 0, 0);
    let mut parts = source.parts()?;
    source.walk(&mut parts, "compared", |dumper, db, keys| {
        let (mut pairs, fields_horizon) = (BTreeMap::new(), horizon());
        dumper.dump(keys.iter().map(Vec::as_slice), |key, dumped| {
            compared += u64::from(copied.remove(&hash(db, key)).is_some());
            pairs.extend(fingerprint(dumped, fields_horizon).map(|theirs| (key, (theirs, None))));
            Ok(())
        })?;
        let open = target.take().filter(|it: &Dumper| it.db() == db);
        let target = target.insert(open.map_or_else(|| Dumper::new(Peer::open(target_node.clone())?, db), Ok)?);
        target.dump(keys.iter().map(Vec::as_slice), |key, dumped| {
            pairs.entry(key).and_modify(|(_, own)| *own = fingerprint(dumped, fields_horizon));
            Ok(())
        })?;
        let slack_ms =
            if dumper.has_exact_times() && target.has_exact_times() { 0 } else { TIME_SLACK_MS.unsigned_abs() };
        for (key, ((digest, expires_at), own)) in pairs {
            let difference = match own {
                None if expires_at > horizon() => "is missing on the target",
                Some((own, _)) if own != digest || own.is_none() => "has another value on the target",
                Some((_, own)) if own.0.abs_diff(expires_at.0) > slack_ms => "has another expiry on the target",
                _ => continue,
            };
            different += 1;
            if different <= DIFFERENCES_SHOWN_MAX {
                terminal::print(format_args!("key {} in database {} {difference}\n", text::key(key), db.0));
            }
        }
        Ok(())
    })?;
    report(&parts);
    report_surplus(&parts, target_node)?;
    let end = horizon();
    Ok(match (different, copied.values().filter(|expires_at| **expires_at > end).count()) {
        (0, 0) if parts.iter().any(|part| part.shortfall.is_some()) => {
            (format!("INCOMPLETE: the source counts more keys than the {compared} that it has listed"), false)
        }
        (0, 0) => (format!("compared {compared} keys: values and expiries are equal on both sides"), true),
        (_, deleted) => {
            let advice =
                "Stop all writers, check that neither side evicts keys, and repeat the import into an empty target";
            (format!("DIFFERENT: {different} keys differ, and {deleted} have since left the source. {advice}"), false)
        }
    })
}
