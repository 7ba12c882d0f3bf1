//! Stores a value that is too large for one RESTORE. Arguments have a size limit, and one huge log entry would stall
//! its shard.

use super::super::AdminError;
use super::super::pipeline::Pipeline;
use super::sender::Sender;
use crate::resp::client::Value;
use crate::server::restore::filter_chunks;
use crate::storage::rdb::file::Entry;
use crate::storage::rdb::pieces::{Command, Pieces};
use crate::storage::{Object, rdb};
use crate::types::{UnixMs, text};

/// Collections above this size are sent in pieces.
pub(super) const WHOLE_MAX_BYTES: usize = 8 << 20;
/// Maximum bytes of the commands that are sent together. `PIECE_ELEMENTS` limits their number.
const PIECE_BYTES: usize = 1 << 20;
const PIECE_ELEMENTS: usize = 4096;
/// An upper bound on the size of a request without its key and value.
const OVERHEAD_BYTES: usize = 1024;
/// An upper bound on the factor by which a compressed string expands.
const EXPANSION_MAX: usize = 100;
const ENTRY_EXISTS: &str = "equal or smaller than the target stream top item";
/// The settings that limit the size of a request.
const LIMITS: [&str; 2] = ["proto-max-bulk-len", "client-query-buffer-limit"];

/// Returns whether a key needs [`store`] on a server with this argument size limit.
pub(super) fn is_large(entry: &Entry<'_>, argument_max_bytes: usize) -> bool {
    // RESTORE applies the limit to the decompressed strings too.
    let has_long_string = || rdb::decode(entry.value).is_ok_and(|it| it.longest_string_bytes() > argument_max_bytes);
    entry.key.len() + entry.value.len() + OVERHEAD_BYTES > WHOLE_MAX_BYTES.min(argument_max_bytes)
        || (entry.value.len() * EXPANSION_MAX > argument_max_bytes && has_long_string())
}

/// Starts storing a key that does not exist yet. `entry` has its whole value, or the first part.
pub(super) fn store<'s>(sender: &'s mut Sender<'_>, entry: Entry<'_>) -> Result<Builder<'s>, AdminError> {
    let argument_max_bytes = sender.value_bytes_max;
    let node = sender.select(entry.db)?;
    let object = rdb::decode(entry.value).map_err(|error| node.strange(&error.to_string()))?;
    let (key, expiry) = (entry.key.clone(), entry.expires_at);
    let mut pieces = Builder { node, key: key.clone(), expiry, elements: 0, argument_max_bytes };
    match Pieces::of(&key, object) {
        Ok(collection) => pieces.add(&collection)?,
        Err(Object::Extension(filter)) if filter_chunks(&filter).is_some() => {
            for (iterator, chunk) in filter_chunks(&filter).into_iter().flatten() {
                pieces.call(&["BF.LOADCHUNK".into(), key.clone(), iterator.to_string().into(), chunk], 0)?;
            }
        }
        Err(whole) => {
            let decompressed_bytes = whole.longest_string_bytes();
            drop(whole);
            pieces.call(&entry.into_restore(true), decompressed_bytes)?;
        }
    }
    Ok(pieces)
}

/// Sends the commands that build one key.
pub(super) struct Builder<'p> {
    node: &'p mut Pipeline,
    pub(super) key: Vec<u8>,
    expiry: Option<UnixMs>,
    /// The number of elements sent so far.
    elements: usize,
    argument_max_bytes: usize,
}

impl Builder<'_> {
    /// Decodes a further RDB part of the collection, and sends its elements to the target.
    pub(super) fn add_part(&mut self, part: &[u8]) -> Result<(), AdminError> {
        let object = rdb::decode(part).map_err(|error| self.node.strange(&error.to_string()))?;
        self.add(&Pieces::of(&self.key, object).expect("only collections come in parts"))
    }

    pub(super) fn finish(mut self) -> Result<(), AdminError> {
        let Some(at) = self.expiry else { return Ok(()) };
        self.call(&["PEXPIREAT".into(), self.key.clone(), at.0.to_string().into()], 0)
    }

    fn add(&mut self, Pieces { additions, expiries, count, count_command }: &Pieces) -> Result<(), AdminError> {
        self.elements += count;
        additions.iter().try_for_each(|args| self.call(args, 0))?;
        self.check_count(count_command, self.elements)?;
        self.pipeline(expiries)
    }

    /// Checks the key's element count. If the key is evicted midway, the next piece recreates it with only the later
    /// elements, so counting keys would not reveal the loss.
    pub(super) fn check_count(&mut self, count_command: &str, count: usize) -> Result<(), AdminError> {
        let stored = self.node.call_with_retry(&[count_command.as_bytes(), &self.key], true)?.text();
        if stored != count.to_string() {
            return Err(self.node.refused(format!(
                "key {} has only {stored} of its {count} elements; if the target evicts keys, raise 'maxmemory'",
                text::key(&self.key)
            )));
        }
        Ok(())
    }

    /// Sends commands that are safe to retry. A stream entry that already exists is not an error: the element count
    /// reveals any that are missing.
    pub(super) fn pipeline(&mut self, mut commands: &[Command]) -> Result<(), AdminError> {
        while !commands.is_empty() {
            let mut room_bytes = PIECE_BYTES.min(self.argument_max_bytes / 2);
            let fits = |args: &&Command| {
                room_bytes = room_bytes.saturating_sub(args.iter().map(|arg| arg.len() + 16).sum());
                room_bytes > 0
            };
            let count = commands.iter().take(PIECE_ELEMENTS).take_while(fits).count().max(1);
            let sent = match commands.split_off(..count).unwrap_or_default() {
                [args] => self.call(args, 0),
                piece => self.node.repeat(true, |node| send_block(node, piece)),
            };
            match sent {
                Err(AdminError::Refused { message, .. }) if message.contains(ENTRY_EXISTS) => {}
                sent => sent?,
            }
        }
        Ok(())
    }

    /// Sends one command. If an argument may exceed `proto-max-bulk-len`, raises the `LIMITS` with CONFIG SET for this
    /// command: the source had the value, so the restore must not fail on it.
    fn call(&mut self, args: &[Vec<u8>], decompressed_bytes: usize) -> Result<(), AdminError> {
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut raised = Vec::new();
        let longest_bytes = args.iter().map(|arg| arg.len()).fold(decompressed_bytes, usize::max);
        if longest_bytes + OVERHEAD_BYTES > self.argument_max_bytes {
            let needed = args.iter().map(|arg| arg.len() + 16).sum::<usize>().max(longest_bytes) + PIECE_BYTES;
            for name in LIMITS {
                if let Some(before) =
                    self.node.setting(name)?.filter(|it| it.parse().is_ok_and(|it: usize| it < needed))
                {
                    self.node.set(name, &needed.to_string())?;
                    raised.push((name, before));
                }
            }
        }
        let sent = self.node.call_with_retry(&args, args[0] != b"RPUSH");
        let restored = raised.into_iter().try_for_each(|(name, before)| self.node.set(name, &before));
        sent.and(restored)
    }
}

/// Sends the commands as one transaction, if the user may run MULTI. Without it, one XADD could fail while a later one
/// succeeds, and the stream would then reject the retry, because entry IDs must increase.
fn send_block(node: &mut Pipeline, commands: &[Command]) -> Result<(), AdminError> {
    node.push(&[b"MULTI"]);
    commands.iter().for_each(|args| node.push(&Vec::from_iter(args.iter().map(Vec::as_slice))));
    node.push(&[b"EXEC"]);
    node.send()?;
    let is_block = !matches!(node.reply()?, Value::Error(_));
    let mut replies = commands.iter().map(|_| node.reply()).collect::<Result<Vec<_>, _>>()?;
    match node.reply()? {
        Value::Array(results) => replies = results,
        failure => replies.extend(is_block.then_some(failure)),
    }
    replies.into_iter().try_for_each(|reply| match reply {
        Value::Error(message) => Err(node.refused(message)),
        _ => Ok(()),
    })
}
