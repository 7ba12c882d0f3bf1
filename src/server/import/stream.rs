//! Decodes a replication stream into the writes to execute.

use super::arguments::{adapt_valkey, normalize, split_json_mset, valkey_follow_ups, valkey_rounding};
use super::sink::refused;
use super::source::{Fault, Position, Write};
use crate::limits::{BULK_MAX_BYTES_MAX, MULTIBULK_MAX_ARGS, TRANSACTION_MAX_BYTES};
use crate::resp::{ParseLimits, Parsed, RequestParser};
use crate::storage::rdb::file::translate_payload;
use crate::storage::rdb::rounding_in;
use crate::types::number::parse_i64;
use crate::types::{Db, UnixMs, text};

const LIMITS: ParseLimits =
    ParseLimits { max_args: MULTIBULK_MAX_ARGS, max_bulk_bytes: BULK_MAX_BYTES_MAX, authenticated: true };
/// The memory overhead of buffering one argument.
const ARGUMENT_BYTES: usize = 64;
const TOO_LARGE: &str = "a command or transaction is too large";

#[derive(Default)]
pub(super) struct Decoder {
    /// The end of the last command outside a transaction. A new connection resumes from here.
    pub(super) position: Position,
    /// The database that is selected at `position`.
    db: Db,
    /// The bytes received after `position`.
    pub(super) input: Vec<u8>,
    parser: RequestParser,
    /// The selected database and the writes of a transaction that still awaits its EXEC.
    open: Option<(Db, Vec<Write>)>,
    /// The number of arguments parsed after `position`.
    arguments: usize,
    /// Whether the source is a cluster, in which case this master has only some of the keys.
    source_is_cluster: bool,
    pub(super) is_valkey: bool,
    /// The decoded writes that were left out or will be rounded. The caller must accept them before it applies any.
    pub(super) losses: Vec<String>,
}

impl Decoder {
    pub(super) fn new(position: Position, source_is_cluster: bool) -> Self {
        Self { position, source_is_cluster, ..Self::default() }
    }

    /// Prepares for a partial resync: discards the bytes after `position`, which the master will send again.
    pub(super) fn resume(&mut self, history: &str) {
        let position = Position { history: history.to_owned(), offset: self.position.offset };
        *self = Self { db: self.db, is_valkey: self.is_valkey, ..Self::new(position, self.source_is_cluster) };
    }

    /// Consumes all complete commands and transactions from the input.
    pub(super) fn decode(&mut self, now: UnixMs) -> Result<Vec<Write>, Fault> {
        let damaged =
            |why: &dyn std::fmt::Display| Fault::Stop(format!("the source's replication stream cannot be read: {why}"));
        let (mut done, mut end) = (Vec::new(), 0);
        while self.parser.parse(&self.input, &LIMITS).map_err(|error| damaged(&error))? == Parsed::Request {
            self.arguments += self.parser.args(&self.input).count();
            if self.arguments > TRANSACTION_MAX_BYTES / ARGUMENT_BYTES {
                return Err(damaged(&TOO_LARGE));
            }
            let mut args: Vec<Vec<u8>> = self.parser.args(&self.input).map(<[u8]>::to_vec).collect();
            args[0].make_ascii_uppercase();
            if self.is_valkey {
                self.losses.extend(valkey_rounding(&args).map(|what| format!("cannot import {what}")));
                if let Err(why) = adapt_valkey(&mut args) {
                    self.losses.push(refused(&args.iter().map(Vec::as_slice).collect::<Vec<_>>(), why).to_string());
                    args = vec!["PING".into()];
                }
            }
            let follow_ups = if self.is_valkey { valkey_follow_ups(&args) } else { Vec::new() };
            let (db, writes) = self.open.as_mut().map_or((&mut self.db, &mut done), |(db, writes)| (db, writes));
            match &args[0][..] {
                b"SELECT" => {
                    let number = args.get(1).and_then(|arg| u16::try_from(parse_i64(arg)?).ok());
                    *db = Db(number.ok_or_else(|| damaged(&"SELECT has an invalid database number"))?);
                }
                b"MULTI" => drop(self.open.get_or_insert((self.db, Vec::new()))),
                b"EXEC" => {
                    if let Some((db, mut writes)) = self.open.take() {
                        self.db = db;
                        done.append(&mut writes);
                    }
                }
                // These change no keys. Every chunk is acknowledged anyway, so GETACK needs no separate reply.
                b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT" => {}
                // The source replicates PFCOUNT only because it cached the cardinality.
                b"PFCOUNT" => {}
                // MSETNX has already succeeded on the source, and only MSET can be split across slots.
                b"MSETNX" => {
                    args[0] = "MSET".into();
                    writes.push((*db, args));
                }
                b"JSON.MSET" => writes.extend(split_json_mset(&args).map(|args| (*db, args))),
                b"EVAL" | b"EVALSHA" => {
                    let problem =
                        "the source replicates scripts instead of their effects; set its lua-replicate-commands to yes";
                    return Err(Fault::Stop(problem.to_owned()));
                }
                // Replayed here, a flush or a slot migration of one master could delete the keys of other masters.
                b"FLUSHALL" | b"FLUSHDB" | b"SFLUSH" | b"RESTORE-ASKING" | b"CLUSTER" | b"TRIMSLOTS"
                    if self.source_is_cluster =>
                {
                    return Err(Fault::FullResync("a source master flushed its data or migrated slots".to_owned()));
                }
                b"RESTORE" | b"RESTORE-ASKING" if args.len() > 3 => {
                    args[0] = "RESTORE".into();
                    let key = args[1].clone();
                    let lost = |why: &dyn std::fmt::Display| format!("RESTORE of key {}: {why}", text::key(&key));
                    match translate_payload(&args[3]) {
                        Ok(payload) => {
                            self.losses.extend(rounding_in(&payload).map(|what| lost(&format_args!("it has {what}"))));
                            args[3] = payload;
                            args.push("REPLACE".into());
                            writes.push((*db, with_absolute_expiry(args, now)));
                        }
                        Err(error) => {
                            self.losses.push(lost(&error));
                            writes.push((*db, vec!["DEL".into(), key]));
                        }
                    }
                }
                _ => writes.push((*db, with_absolute_expiry(normalize(args), now))),
            }
            let (db, writes) = self.open.as_mut().map_or((self.db, &mut done), |(db, writes)| (*db, writes));
            writes.extend(follow_ups.into_iter().map(|args| (db, args)));
            if self.open.is_none() {
                (end, self.arguments) = (self.parser.consumed(), 0);
            }
        }
        self.position.offset += end as u64;
        self.input.drain(..end);
        self.parser.discard(end);
        if self.input.len() > TRANSACTION_MAX_BYTES {
            return Err(damaged(&TOO_LARGE));
        }
        Ok(done)
    }
}

/// Converts a relative TTL, as Redis 6 replicates it, to an absolute time. The shards' time lags during an import, so a
/// relative TTL would expire too early.
fn with_absolute_expiry(mut args: Vec<Vec<u8>>, now: UnixMs) -> Vec<Vec<u8>> {
    let option = |word: &[u8]| (3..args.len()).find(|&at| args[at].eq_ignore_ascii_case(word));
    let found = match &args[0][..] {
        b"EXPIRE" | b"SETEX" => Some((2, 1000)),
        b"PEXPIRE" | b"PSETEX" => Some((2, 1)),
        b"RESTORE" if args.get(2).is_some_and(|ttl| ttl != b"0") && option(b"ABSTTL").is_none() => Some((2, 1)),
        b"SET" => option(b"EX").map(|at| (at + 1, 1000)).or(option(b"PX").map(|at| (at + 1, 1))),
        _ => None,
    };
    let Some((at, unit_ms)) = found else { return args };
    let Some(ttl) = args.get(at).and_then(|ttl| parse_i64(ttl)) else { return args };
    args[at] = now.0.saturating_add(ttl.saturating_mul(unit_ms)).to_string().into();
    match &args[0][..] {
        b"EXPIRE" | b"PEXPIRE" => args[0] = "PEXPIREAT".into(),
        b"RESTORE" => args.push("ABSTTL".into()),
        b"SET" => args[at - 1] = "PXAT".into(),
        _ => {
            let time = args.remove(at);
            args[0] = "SET".into();
            args.extend(["PXAT".into(), time]);
        }
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::client::push_request;

    fn stream(commands: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        for command in commands.split(", ") {
            push_request(&mut bytes, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        bytes
    }

    fn decode(decoder: &mut Decoder, bytes: &[u8]) -> Vec<String> {
        decoder.input.extend_from_slice(bytes);
        let writes = decoder.decode(UnixMs(5)).unwrap();
        writes.iter().map(|(db, args)| format!("{} {}", db.0, args.join(&b' ').escape_ascii())).collect()
    }

    #[test]
    fn a_stream_that_breaks_anywhere_gives_each_write_once() {
        let bytes = stream("SELECT 1, incr a, PING, MULTI, incr b, SELECT 2, incr c, EXEC, incr d");
        for (cut, reconnects) in (0..bytes.len()).flat_map(|cut| [(cut, false), (cut, true)]) {
            let mut decoder = Decoder::default();
            let mut writes = decode(&mut decoder, &bytes[..cut]);
            assert_ne!(writes.len(), 2, "half a transaction");
            let next = if reconnects { decoder.position.offset as usize } else { cut };
            if reconnects {
                decoder.resume("");
            }
            writes.extend(decode(&mut decoder, &bytes[next..]));
            assert_eq!(writes, ["1 INCR a", "1 INCR b", "2 INCR c", "2 INCR d"]);
            assert_eq!(decoder.position.offset, bytes.len() as u64);
        }
    }

    #[test]
    fn times_to_live_become_times() {
        assert_eq!(
            decode(&mut Decoder::default(), &stream("expire k 1, psetex k 1 v, set k ex nx ex 2, set k ex")),
            ["0 PEXPIREAT k 1005", "0 SET k v PXAT 6", "0 SET k ex nx PXAT 2005", "0 SET k ex"]
        );
    }
}
