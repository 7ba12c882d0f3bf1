//! The invocation: an extra last argument of a script request, on the bus and in the log.
//!
//! The client's node appends it. It carries all of that node's decisions, so replicas need no script cache, users or
//! settings. In the arguments before it, a script's source is replaced by its SHA-1.
//!
//! ```text
//! invocation = kind u8 | flags u8 | source: 32 bytes | function | steps | memory_bytes | user | rules | refusal
//!              | [info] | [subscriptions] | [renames] | [tracker u64]
//! kind       = 0 EVAL | 1 EVALSHA | 2 FCALL, plus 3 for the _RO form; since level 5, plus 128 if undoable;
//!              since level 6, plus 64 if a tracker follows
//! flags      = 1 read-only | 2 over maxmemory | 4 DEBUG is allowed | 8 keys of any slot
//!            | 16 full keyspaces reject writes | 32 has info | 64 has subscriptions | 128 has renames;
//!              the last four since level 5
//! function, steps, memory_bytes = varint
//! user, rules, refusal, info, subscriptions, renames = length varint | bytes
//! ```

use super::source::SourceId;
use crate::codec::{DecodeError, Reader, push_sized, push_varint};
use crate::command::{CommandSpec, Flags, SCRIPT_CALLS};

const UNDOABLE: u8 = 128;
const TRACKED: u8 = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    /// One Lua instruction costs one step. Other work is converted to steps.
    pub steps: u64,
    pub memory_bytes: usize,
}

/// One of the six commands that call a script, as an index into `SCRIPT_CALLS`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kind(u8);

impl Kind {
    const FORMS: u8 = 3;

    pub fn of(spec: &CommandSpec) -> Self {
        Self(SCRIPT_CALLS.iter().position(|other| std::ptr::eq(other, spec)).expect("it calls a script") as u8)
    }

    pub fn spec(self) -> &'static CommandSpec {
        &SCRIPT_CALLS[usize::from(self.0)]
    }

    /// Returns whether the request contains the script's source, as in EVAL.
    pub(crate) fn has_text(self) -> bool {
        self.0.is_multiple_of(Self::FORMS)
    }

    pub(crate) fn is_function(self) -> bool {
        self.0 % Self::FORMS == 2
    }

    #[must_use]
    pub(crate) fn read_only(self) -> Self {
        Self(self.0 % Self::FORMS + Self::FORMS)
    }

    #[must_use]
    pub fn writing(self) -> Self {
        Self(self.0 % Self::FORMS)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Invocation<'a> {
    pub kind: Kind,
    pub is_read_only: bool,
    /// Commands that need memory are rejected, unless the script has already written.
    pub(crate) is_over_memory: bool,
    /// The script may call DEBUG, because `DEBUG SET-DISABLE-DENY-SCRIPTS` is on.
    pub(crate) may_debug: bool,
    /// The script may access keys of any slot, because one shard owns all slots or the transaction driver runs it.
    pub(crate) may_cross_slots: bool,
    /// The script may access the slots of its declared keys. Unless `may_cross_slots` is set, accessing any other slot
    /// aborts the script, and its request is undone and run again by the transaction driver. So does using a second
    /// storage engine in a log entry, even with `may_cross_slots`.
    pub(crate) is_undoable: bool,
    /// Commands that add to a full keyspace are rejected, unless the script has already removed data. Without this
    /// flag, the transaction driver also skips the `maxmemory` check of the script's first write.
    pub(crate) obeys_keyspace_limits: bool,
    pub source: SourceId,
    /// The function's 1-based number in its library, or 0 for a script.
    pub(crate) function: usize,
    pub budget: Budget,
    /// The name of the calling user, if that user has restrictions or the script may flush. In the latter case, a space
    /// and the client's address follow from level 8 on.
    pub user: &'a [u8],
    /// The user's ACL rules. Empty means unrestricted.
    pub rules: &'a [u8],
    /// If not empty, the script does not run and this error is the reply. A refused call is still sent because a
    /// transaction needs a reply for each command.
    pub refusal: &'a [u8],
    /// The INFO sections that the script may request, as generated on the client's node.
    pub info: Option<&'a [u8]>,
    /// The encoded [`Subscriptions`](super::Subscriptions) of the client's node, if PUBSUB or PUBLISH may need them.
    pub(crate) subscriptions: Option<&'a [u8]>,
    /// The encoded [`Renames`](crate::command::renames::Renames) of the client's node, if it has any.
    pub(crate) renames: Option<&'a [u8]>,
    /// The ID under which the keys that the script reads are tracked for client-side caching.
    pub(crate) tracker: Option<u64>,
}

impl<'a> Invocation<'a> {
    /// Returns the user's name and the client's address. Either may be empty.
    pub(crate) fn caller(&self) -> (&'a [u8], &'a [u8]) {
        memchr::memchr(b' ', self.user).map_or((self.user, b""), |at| (&self.user[..at], &self.user[at + 1..]))
    }

    pub fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.is_read_only)
            | u8::from(self.is_over_memory) << 1
            | u8::from(self.may_debug) << 2
            | u8::from(self.may_cross_slots) << 3
            | u8::from(self.obeys_keyspace_limits) << 4
            | u8::from(self.info.is_some()) << 5
            | u8::from(self.subscriptions.is_some()) << 6
            | u8::from(self.renames.is_some()) << 7;
        let mut out = Vec::with_capacity(64);
        out.extend([
            self.kind.0 | if self.is_undoable { UNDOABLE } else { 0 } | self.tracker.map_or(0, |_| TRACKED),
            flags,
        ]);
        out.extend(self.source);
        for number in [self.function as u64, self.budget.steps, self.budget.memory_bytes as u64] {
            push_varint(&mut out, number);
        }
        let optional = [self.info, self.subscriptions, self.renames].into_iter().flatten();
        for text in [self.user, self.rules, self.refusal].into_iter().chain(optional) {
            push_sized(&mut out, text);
        }
        out.extend(self.tracker.into_iter().flat_map(u64::to_le_bytes));
        out
    }

    /// Decodes a request's last argument as an invocation, and returns it with the other arguments.
    pub fn split<'r>(args: &'r [&'a [u8]]) -> Option<(Self, &'r [&'a [u8]])> {
        let (last, request @ [_, _, _, ..]) = args.split_last()? else { return None };
        Some((Self::decode(&mut Reader::new(last, "invocation")).ok()?, request))
    }

    fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let (kind, flags) = (reader.u8()?, reader.u8()?);
        let (kind, is_undoable, is_tracked) = (kind & !(UNDOABLE | TRACKED), kind & UNDOABLE != 0, kind & TRACKED != 0);
        if usize::from(kind) >= SCRIPT_CALLS.len() {
            return Err(reader.error("an unknown kind"));
        }
        Ok(Self {
            kind: Kind(kind),
            is_read_only: flags & 1 != 0,
            is_over_memory: flags & 2 != 0,
            may_debug: flags & 4 != 0,
            may_cross_slots: flags & 8 != 0,
            is_undoable,
            obeys_keyspace_limits: flags & 16 != 0,
            source: reader.array()?,
            function: reader.varint()? as usize,
            budget: Budget { steps: reader.varint()?, memory_bytes: reader.varint()? as usize },
            user: reader.sized()?,
            rules: reader.sized()?,
            refusal: reader.sized()?,
            info: (flags & 32 != 0).then(|| reader.sized()).transpose()?,
            subscriptions: (flags & 64 != 0).then(|| reader.sized()).transpose()?,
            renames: (flags & 128 != 0).then(|| reader.sized()).transpose()?,
            tracker: is_tracked.then(|| reader.u64()).transpose()?,
        })
    }
}

/// Returns the command that the client sent, and its arguments without the invocation.
#[inline]
pub(crate) fn as_sent<'r, 'a>(
    spec: &'static CommandSpec,
    args: &'r [&'a [u8]],
) -> (&'static CommandSpec, &'r [&'a [u8]]) {
    let split = spec.flags.has(Flags::SCRIPT).then(|| Invocation::split(args)).flatten();
    split.map_or((spec, args), |(invocation, request)| (invocation.kind.spec(), request))
}
