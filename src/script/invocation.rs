//! The last argument of a request for a script, on the bus and in the log.
//!
//! The node of the client appends it. It has all that this node has decided, so that replicas need no catalog, no users and no
//! settings. The request before it has the SHA-1 in the place of a script's text.
//!
//! ```text
//! invocation = kind u8 | flags u8 | source: 32 bytes | function | steps | memory_bytes | user | rules | refusal
//!              | [info] | [subscriptions] | [renames] | [tracker u64]
//! kind       = 0 EVAL | 1 EVALSHA | 2 FCALL, and 3 more for the form with _RO; since level 5, 128 more if it is undoable;
//!              since level 6, 64 more if it has a tracker
//! flags      = 1 read-only | 2 over maxmemory | 4 DEBUG is allowed | 8 keys of any slot
//!            | 16 full keyspaces refuse writes | 32 it has info | 64 it has subscriptions | 128 it has renames;
//!              these four since level 5
//! function, steps, memory_bytes = varint
//! user, rules, refusal, info, subscriptions, renames = length varint | bytes
//! ```

use super::source::SourceId;
use crate::codec::{DecodeError, Reader, push_sized, push_varint};
use crate::command::{CommandSpec, Flags, SCRIPT_CALLS};

/// The bit of [`Invocation::is_undoable`], beside the kind.
const UNDOABLE: u8 = 128;
/// The bit that announces [`Invocation::tracker`].
const TRACKED: u8 = 64;

/// What a call may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    /// An instruction of Lua is one step. Other work is converted.
    pub steps: u64,
    /// Memory of the interpreter.
    pub memory_bytes: usize,
}

/// One of the six commands that call a script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kind(u8);

impl Kind {
    const FORMS: u8 = 3;

    /// The kind of a command that calls a script.
    pub fn of(spec: &CommandSpec) -> Self {
        Self(SCRIPT_CALLS.iter().position(|other| std::ptr::eq(other, spec)).expect("it calls a script") as u8)
    }

    /// Its declaration.
    pub fn spec(self) -> &'static CommandSpec {
        &SCRIPT_CALLS[usize::from(self.0)]
    }

    /// Whether the client sends the text.
    pub fn has_text(self) -> bool {
        self.0.is_multiple_of(Self::FORMS)
    }

    /// Whether it calls a function.
    pub fn is_function(self) -> bool {
        self.0 % Self::FORMS == 2
    }

    /// The form with `_RO`.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self(self.0 % Self::FORMS + Self::FORMS)
    }

    /// The form without `_RO`.
    #[must_use]
    pub fn writing(self) -> Self {
        Self(self.0 % Self::FORMS)
    }
}

/// A call of a script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Invocation<'a> {
    /// The command that the client has sent.
    pub kind: Kind,
    /// Writes are refused.
    pub is_read_only: bool,
    /// Commands that need memory are refused, until the script has written.
    pub is_over_memory: bool,
    /// `DEBUG SET-DISABLE-DENY-SCRIPTS` is on.
    pub may_debug: bool,
    /// The shard has all keys, and the script may use them.
    pub may_cross_slots: bool,
    /// It may use the slots of its declared keys. Unless it may cross slots, any other ends it, and its request is handed back.
    pub is_undoable: bool,
    /// Commands that add to a full keyspace are refused, until the script has removed data.
    pub obeys_keyspace_limits: bool,
    /// The text.
    pub source: SourceId,
    /// The number of the function in its library, from 1.
    pub function: usize,
    /// What it may use.
    pub budget: Budget,
    /// The name of a user with restrictions.
    pub user: &'a [u8],
    /// That user's permissions; empty for all.
    pub rules: &'a [u8],
    /// If not empty, nothing runs and this error is the reply. A transaction needs a reply for each command.
    pub refusal: &'a [u8],
    /// The sections of INFO that it may ask for, from the client's node.
    pub info: Option<&'a [u8]>,
    /// That node's encoded [`Subscriptions`](super::Subscriptions), if it may call PUBSUB.
    pub subscriptions: Option<&'a [u8]>,
    /// That node's encoded [`Renames`](crate::command::renames::Renames), if it has any.
    pub renames: Option<&'a [u8]>,
    /// The ID under which the keys that it reads are tracked, if its client caches the reply.
    pub tracker: Option<u64>,
}

impl<'a> Invocation<'a> {
    /// Its bytes.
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

    /// Splits the invocation off a request.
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

/// The command that a client has sent, and the arguments without an invocation.
#[inline]
pub fn as_sent<'r, 'a>(spec: &'static CommandSpec, args: &'r [&'a [u8]]) -> (&'static CommandSpec, &'r [&'a [u8]]) {
    let split = spec.flags.has(Flags::SCRIPT).then(|| Invocation::split(args)).flatten();
    split.map_or((spec, args), |(invocation, request)| (invocation.kind.spec(), request))
}
