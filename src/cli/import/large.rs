//! Stores a value that is too large for one RESTORE. One huge log entry would hold up its shard, and an argument has a limit.

use super::super::AdminError;
use super::super::pipeline::Pipeline;
use super::sender::Sender;
use crate::resp::client::Value;
use crate::storage::rdb::file::Entry;
use crate::storage::{ExpiringField, Object, rdb};

/// Collections above this size go in pieces.
const WHOLE_MAX_BYTES: usize = 8 << 20;
/// The size and the number of elements at which a piece is complete.
const PIECE_BYTES: usize = 1 << 20;
const PIECE_ELEMENTS: usize = 4096;
/// More than a request needs besides its key and value.
const OVERHEAD_BYTES: usize = 1024;
/// The settings that limit the size of a request.
const LIMITS: [&str; 2] = ["proto-max-bulk-len", "client-query-buffer-limit"];

/// Whether a key needs [`store`] on a server with this limit for an argument.
pub(super) fn is_large(entry: &Entry<'_>, argument_max_bytes: usize) -> bool {
    entry.key.len() + entry.value.len() + OVERHEAD_BYTES > WHOLE_MAX_BYTES.min(argument_max_bytes)
}

/// Stores a key that does not exist.
pub(super) fn store(sender: &mut Sender<'_>, entry: Entry<'_>) -> Result<(), AdminError> {
    let argument_max_bytes = sender.value_bytes_max;
    let node = sender.select(entry.db)?;
    let object = rdb::decode(entry.value).map_err(|error| node.strange(&error.to_string()))?;
    let (key, expiry) = (entry.key.clone(), entry.expires_at);
    let mut pieces = Pieces { node, key: &key, argument_max_bytes };
    match object {
        Object::List(elements) => pieces.add("RPUSH", elements.into_iter().map(|it| [it]))?,
        Object::Set(members) => pieces.add("SADD", members.into_iter().map(|it| [it]))?,
        Object::Hash(fields) => pieces.add("HSET", fields.into_iter().map(Into::into))?,
        Object::Zset(members) => {
            pieces.add("ZADD", members.into_iter().map(|(member, score)| [format!("{score:e}").into(), member]))?;
        }
        Object::ExpiringHash(fields) => {
            pieces.add("HSET", fields.iter().map(|it| [it.field.clone(), it.value.clone()]))?;
            pieces.expire_fields(&fields)?;
        }
        // No commands rebuild a stream exactly, and a string is one argument anyway.
        whole @ (Object::String(_) | Object::Stream(_)) => {
            drop(whole);
            pieces.call(&entry.into_restore(true))?;
        }
    }
    if let Some(at) = expiry {
        pieces.call(&["PEXPIREAT".into(), key.clone(), at.0.to_string().into()])?;
    }
    sender.tally.stored += 1;
    Ok(())
}

/// The commands that build one key.
struct Pieces<'p> {
    node: &'p mut Pipeline,
    key: &'p [u8],
    argument_max_bytes: usize,
}

impl Pieces<'_> {
    fn add<const N: usize>(
        &mut self,
        command: &str,
        elements: impl Iterator<Item = [Vec<u8>; N]>,
    ) -> Result<(), AdminError> {
        let mut elements = elements.peekable();
        while elements.peek().is_some() {
            let (mut args, mut bytes) = (vec![command.into(), self.key.to_vec()], 0);
            for element in elements.by_ref().take(PIECE_ELEMENTS) {
                bytes += element.iter().map(Vec::len).sum::<usize>();
                args.extend(element);
                if bytes >= PIECE_BYTES {
                    break;
                }
            }
            self.call(&args)?;
        }
        Ok(())
    }

    fn expire_fields(&mut self, fields: &[ExpiringField]) -> Result<(), AdminError> {
        let mut fields = fields.iter().filter_map(|it| Some((&it.field, it.expires_at?.0.to_string()))).peekable();
        while fields.peek().is_some() {
            let mut count = 0;
            for (field, at) in fields.by_ref().take(PIECE_ELEMENTS) {
                self.node.push(&[b"HPEXPIREAT", self.key, at.as_bytes(), b"FIELDS", b"1", field]);
                count += 1;
                if self.node.unsent_bytes() >= PIECE_BYTES {
                    break;
                }
            }
            self.node.send()?;
            for _ in 0..count {
                if let Value::Error(message) = self.node.reply()? {
                    return Err(self.node.refused(message));
                }
            }
        }
        Ok(())
    }

    /// Sends a command. The server's limits are raised for it if necessary: the source could store the value.
    fn call(&mut self, args: &[Vec<u8>]) -> Result<(), AdminError> {
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut raised = Vec::new();
        if args.iter().any(|arg| arg.len() + OVERHEAD_BYTES > self.argument_max_bytes) {
            let needed: usize = args.iter().map(|arg| arg.len() + 16).sum::<usize>() + PIECE_BYTES;
            for name in LIMITS {
                if let Some(before) =
                    self.node.setting(name)?.filter(|it| it.parse().is_ok_and(|it: usize| it < needed))
                {
                    self.node.set(name, &needed.to_string())?;
                    raised.push((name, before));
                }
            }
        }
        self.node.insist(&args, args[0] != b"RPUSH")?;
        raised.into_iter().try_for_each(|(name, before)| self.node.set(name, &before))
    }
}
