//! Rewrites commands from Redis's replication stream or AOF that kvorum's handlers would interpret differently.

use std::collections::BTreeMap;

use crate::command::{CommandSpec, Group};
use crate::storage::rdb;
use crate::types::json::path::Path;
use crate::types::number::parse_i64;
use crate::types::text;

/// Rewrites a command so that it has the same effect here as in Redis. Its name must be in upper case.
pub(in crate::server) fn normalize(args: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    match &args[0][..] {
        b"XADD" | b"XTRIM" => without_trim_limit(args),
        // Redis 8.8 accepts the options before or after the fields, and replicates them in the client's order.
        b"HSETEX" => options_first(args, 2),
        b"HPEXPIREAT" => options_first(args, 1),
        _ => args,
    }
}

/// Returns the reason why a command from Redis or Valkey must not be executed here, if there is one.
///
/// Writes to types without a portable format are rejected. A full sync skips Redis's Bloom filters, for example, so
/// BF.ADD would create a new filter without the earlier items. Even replaying the complete history is not enough: with
/// a different hash function, a filter fills up at a different item.
pub(in crate::server) fn refusal(spec: &CommandSpec, args: &[&[u8]]) -> Option<String> {
    let Group::Extension(id) = spec.group else { return None };
    let is_adapted = spec.name == "BF.INSERT" && matches!(args[2], b"SEED" | b"NOCREATE");
    let identity = Some(id.identity()).filter(|identity| !identity.is_portable() && !is_adapted)?;
    Some(format!(
        "the {} of Redis have an undocumented format and cannot be imported; an append-only file of Valkey needs its RDB preamble",
        identity.title
    ))
}

/// Rewrites a Bloom filter write as BF.INSERT. Valkey replicates the creation of a filter as a BF.INSERT with its seed.
/// Every other write gets NOCREATE.
fn adapt_valkey_filter(args: &mut Vec<Vec<u8>>) {
    const CREATION: [&[u8]; 4] = [b"CAPACITY", b"ERROR", b"TIGHTENING", b"SEED"];
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    if std::mem::replace(&mut args[0], "BF.INSERT".into()) != b"BF.INSERT" {
        args.insert(2, "ITEMS".into());
    }
    let end = (2..args.len()).find(|&at| is(&args[at], "ITEMS")).unwrap_or(args.len());
    match &args[2..end] {
        [first, _, second, _, third, _, fourth, _, _, ..]
            if end <= 12 && [first, second, third, fourth].map(Vec::as_slice) == CREATION =>
        {
            args[2..end].rotate_left(6);
        }
        _ => drop(args.splice(2..end, ["NOCREATE".into()])),
    }
}

/// Adapts a command of Valkey's JSON or Bloom module. Returns the reason if it has no equivalent here.
pub(in crate::server) fn adapt_valkey(args: &mut Vec<Vec<u8>>) -> Result<(), &'static str> {
    let is_negative = |index: &[u8]| parse_i64(index).is_some_and(i64::is_negative);
    let paths = match &args[0][..] {
        b"JSON.MSET" => usize::MAX,
        name => usize::from(name.starts_with(b"JSON.")),
    };
    let is_common =
        |path: &Vec<u8>| Path::parse(path).is_ok_and(|it| it.is_static() && it.is_legacy() != path.starts_with(b"$"));
    // The path of JSON.STRAPPEND is optional. Without it, the value is in the path's position.
    let has_path = args[0] != b"JSON.STRAPPEND" || args.len() > 3;
    if has_path && !args.iter().skip(2).step_by(3).take(paths).all(is_common) {
        return Err("Valkey may evaluate this path differently; only paths of names and indexes can be imported");
    }
    match &mut args[..] {
        [name, _, _, ..] if matches!(&name[..], b"BF.ADD" | b"BF.MADD" | b"BF.INSERT") => {
            adapt_valkey_filter(args);
            Ok(())
        }
        [name, _, _] if name == b"JSON.DEL" || name == b"JSON.FORGET" => {
            args.push("KEEPEMPTY".into());
            Ok(())
        }
        // In Valkey, JSON.ARRTRIM does not count negative indexes from the end.
        [name, _, _, start, stop] if name == b"JSON.ARRTRIM" => {
            if is_negative(stop) {
                (*start, *stop) = ("1".into(), "0".into());
            } else if is_negative(start) {
                *start = "0".into();
            }
            Ok(())
        }
        [name, ..] if name == b"JSON.CLEAR" => {
            Err("Valkey's JSON.CLEAR also clears strings and booleans, and kvorum's does not")
        }
        _ => Ok(()),
    }
}

/// Describes a command of Valkey that has a JSON number which kvorum would round, while Valkey keeps its text.
pub(in crate::server) fn valkey_rounding(args: &[Vec<u8>]) -> Option<String> {
    let step = match &args[0][..] {
        b"JSON.MSET" => 3,
        b"JSON.SET" | b"JSON.MERGE" | b"JSON.ARRAPPEND" | b"JSON.ARRINSERT" => 1,
        _ => return None,
    };
    let what = args.iter().skip(3).step_by(step).find_map(|value| rdb::describe_rounding(value))?;
    Some(format!("command {} {} with {what}", text::key(&args[0]), text::key(&args[1])))
}

/// Returns the commands to run after a Valkey command. In Valkey, replacing a JSON root removes the key's TTL.
pub(in crate::server) fn valkey_follow_ups(args: &[Vec<u8>]) -> Vec<Vec<Vec<u8>>> {
    if !matches!(&args[0][..], b"JSON.SET" | b"JSON.MSET") {
        return Vec::new();
    }
    let replaced = args[1..].chunks_exact(3).filter(|triple| matches!(&triple[1][..], b"$" | b"."));
    replaced.map(|triple| vec!["PERSIST".into(), triple[0].clone()]).collect()
}

/// Splits a JSON.MSET into one command per key, so that the keys may be in different slots.
pub(super) fn split_json_mset(args: &[Vec<u8>]) -> impl Iterator<Item = Vec<Vec<u8>>> {
    let mut commands = BTreeMap::new();
    for triple in args[1..].chunks(3) {
        commands.entry(&triple[0]).or_insert_with(|| vec![args[0].clone()]).extend_from_slice(triple);
    }
    commands.into_values()
}

/// Removes LIMIT from XADD and XTRIM: the source replicates an approximate trim as an exact one, but leaves in its
/// LIMIT, which must not apply again. Also inserts REPLICATED before IDMP and IDMPAUTO.
fn without_trim_limit(mut args: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut at = 2;
    while let [option, value, ..] = args.get(at..).unwrap_or_default() {
        match &option.to_ascii_uppercase()[..] {
            b"LIMIT" => drop(args.drain(at..at + 2)),
            b"MAXLEN" | b"MINID" => at += 2 + usize::from(value == b"="),
            word @ (b"IDMP" | b"IDMPAUTO") => {
                // The source has already done the deduplication.
                args.insert(at, "REPLICATED".into());
                at += if word == b"IDMP" { 4 } else { 3 };
            }
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => at += 1,
            _ => break,
        }
    }
    args
}

/// Moves the `FIELDS count …` block, which has `width` arguments per field, to the end, and drops an option that
/// repeats the previous one. A malformed command is returned unchanged, for its handler to reject.
fn options_first(mut args: Vec<Vec<u8>>, width: usize) -> Vec<Vec<u8>> {
    // Only keywords and numbers can stand between the key and the block, so the first `FIELDS` starts it.
    let Some(start) = (2..args.len()).find(|&at| args[at].eq_ignore_ascii_case(b"FIELDS")) else { return args };
    let count = args.get(start + 1).and_then(|count| usize::try_from(parse_i64(count)?).ok());
    let end = count.and_then(|count| count.checked_mul(width)?.checked_add(start + 2));
    let Some(end) = end.filter(|&end| end <= args.len()) else { return args };
    let fields: Vec<_> = args.drain(start..end).collect();
    let mut options = args.split_off(2);
    options.dedup_by(|next, previous| next.eq_ignore_ascii_case(previous));
    args.extend(options.into_iter().chain(fields));
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_move_behind_the_options() {
        for (width, sent, expected) in [
            (2, "HSETEX h FIELDS 1 a 1 PXAT 9 FXX", "HSETEX h PXAT 9 FXX FIELDS 1 a 1"),
            (2, "HSETEX FIELDS FNX fields 1 FIELDS PXAT KEEPTTL", "HSETEX FIELDS FNX KEEPTTL fields 1 FIELDS PXAT"),
            (1, "HPEXPIREAT h 9 NX FIELDS 2 NX NX nx", "HPEXPIREAT h 9 NX FIELDS 2 NX NX"),
            (1, "HPEXPIREAT h 9 FIELDS 3 a", "HPEXPIREAT h 9 FIELDS 3 a"),
        ] {
            let args = sent.split(' ').map(Vec::from).collect();
            assert_eq!(options_first(args, width).join(&b' '), expected.as_bytes(), "{sent}");
        }
    }
}
