//! INFO, PUBSUB, WAIT and WAITAOF in scripts, from feature level 5 on.
//!
//! Statistics and subscribers differ between replicas. So the client's node copies its own into the
//! [`Invocation`](super::Invocation), and all replicas reply from that copy.
//!
//! ```text
//! subscriptions = patterns varint | channels | shard channels | [patterns, encoded as channels; since level 6]
//! channels      = is complete u8 | count varint | count × (length varint | name | subscribers varint)
//! ```

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Reader, push_sized, push_varint};
use crate::command::CommandError;
use crate::command::error::{CommandResult, NOT_INTEGER, wrong_subcommand};
use crate::resp::Reply;
use crate::types::UnixMs;
use crate::types::glob::Pattern;
use crate::types::number::parse_i64;

const NOT_PREPARED: CommandError = CommandError::Static(
    "ERR a script can call INFO and PUBSUB only by a name that is a string literal in its source, or one of its arguments",
);
const TOO_MANY_CHANNELS: CommandError = CommandError::Static(
    "ERR too many channels have subscribers: PUBSUB in a script knows only those that are passed in KEYS or ARGV",
);
const TOO_MANY_RECEIVERS: CommandError = CommandError::Static(
    "ERR too many channels or patterns have subscribers to count the receivers in a script: name PUBLISH literally and pass the channel in KEYS or ARGV, or do not use the reply",
);

/// The subscriber counts of channels or patterns, as known to the client's node. They may include other nodes' clients.
#[derive(Default)]
pub(crate) struct Channels {
    /// If true, channels that are not listed count as having no subscribers.
    pub(crate) is_complete: bool,
    pub(crate) subscribers: BTreeMap<Vec<u8>, usize>,
}

/// The data that PUBSUB and PUBLISH report.
pub(crate) struct Subscriptions {
    pub(crate) patterns: usize,
    /// The ordinary channels and the shard channels.
    pub(crate) channels: [Channels; 2],
    /// The subscriber counts of patterns. Present only if PUBLISH must count its receivers.
    pub(crate) of_patterns: Option<Channels>,
}

impl Subscriptions {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        push_varint(&mut out, self.patterns as u64);
        for Channels { is_complete, subscribers } in self.channels.iter().chain(&self.of_patterns) {
            out.push(u8::from(*is_complete));
            push_varint(&mut out, subscribers.len() as u64);
            for (name, &count) in subscribers {
                push_sized(&mut out, name);
                push_varint(&mut out, count as u64);
            }
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes, "subscriptions");
        let (patterns, channels) = (reader.varint()? as usize, [Channels::decode(reader)?, Channels::decode(reader)?]);
        Ok(Self {
            patterns,
            channels,
            of_patterns: (reader.remaining() > 0).then(|| Channels::decode(reader)).transpose()?,
        })
    }

    /// Fails if the script may use the reply of a PUBLISH or SPUBLISH, but its receivers were not all counted.
    pub(crate) fn check_counted(&self, is_sharded: bool, channel: &[u8]) -> Result<(), CommandError> {
        let Channels { is_complete, subscribers } = &self.channels[usize::from(is_sharded)];
        let is_counted = |patterns: &Channels| {
            (is_sharded || patterns.is_complete) && (*is_complete || subscribers.contains_key(channel))
        };
        if self.of_patterns.as_ref().is_none_or(is_counted) { Ok(()) } else { Err(TOO_MANY_RECEIVERS) }
    }

    /// Returns the number of receivers that PUBLISH or SPUBLISH reports, or `None` if `of_patterns` is missing.
    pub(super) fn receivers(&self, is_sharded: bool, channel: &[u8]) -> Option<usize> {
        let patterns = self.of_patterns.as_ref()?.subscribers.iter();
        let matching = patterns.filter(|(pattern, _)| !is_sharded && Pattern::new(pattern, false).matches(channel));
        Some(
            matching
                .map(|(_, count)| count)
                .chain(self.channels[usize::from(is_sharded)].subscribers.get(channel))
                .sum(),
        )
    }
}

impl Channels {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut channels = Self { is_complete: reader.flag()?, subscribers: BTreeMap::new() };
        for _ in 0..reader.varint()? {
            channels.subscribers.insert(reader.sized()?.to_vec(), reader.varint()? as usize);
        }
        Ok(channels)
    }
}

/// `PUBSUB subcommand …`
pub(super) fn pubsub(prepared: Option<&[u8]>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let Subscriptions { patterns, channels, .. } =
        prepared.and_then(|bytes| Subscriptions::decode(bytes).ok()).ok_or(NOT_PREPARED)?;
    let subcommand = args[1].to_ascii_lowercase();
    let Channels { is_complete, subscribers } = &channels[usize::from(subcommand.starts_with(b"shard"))];
    match (subcommand.strip_prefix(b"shard").unwrap_or(&subcommand), &args[2..]) {
        (b"numpat", []) => reply.integer(patterns as i64),
        (b"channels", [] | [_]) if !is_complete => return Err(TOO_MANY_CHANNELS),
        (b"channels", pattern @ ([] | [_])) => {
            let pattern = Pattern::new(pattern.first().copied().unwrap_or(b"*"), false);
            let names: Vec<&[u8]> =
                subscribers.keys().map(Vec::as_slice).filter(|name| pattern.matches(name)).collect();
            reply.strings(&names);
        }
        (b"numsub", names) => {
            reply.array(2 * names.len());
            for &name in names {
                let count = subscribers.get(name).copied().or(is_complete.then_some(0)).ok_or(TOO_MANY_CHANNELS)?;
                reply.bulk(name);
                reply.integer(count as i64);
            }
        }
        _ => return Err(wrong_subcommand(args)),
    }
    Ok(())
}

/// `INFO [section …]`
pub(super) fn info(prepared: Option<&[u8]>, names: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let prepared = String::from_utf8_lossy(prepared.ok_or(NOT_PREPARED)?);
    let has = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    let (has_all, has_default) = (has("all") || has("everything"), names.is_empty() || has("default"));
    let mut text = String::new();
    for section in prepared.trim_end().split("\r\n\r\n") {
        let Some(title) = section.lines().next().and_then(|line| line.strip_prefix("# ")) else { continue };
        if has_all || has(title) || (has_default && !matches!(title, "Commandstats" | "Latencystats")) {
            text.extend([if text.is_empty() { "" } else { "\r\n" }, section, "\r\n"]);
        }
    }
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// `WAIT numreplicas timeout` and `WAITAOF numlocal numreplicas timeout`. A script cannot block, so these only validate
/// their arguments and report zero.
pub(super) fn wait(now: UnixMs, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let refuse = |text| Err(CommandError::Static(text));
    let (first, is_aof) = (parse_i64(args[1]).ok_or(NOT_INTEGER)?, args.len() > 3);
    if is_aof && !matches!(first, 0 | 1) {
        return refuse("ERR value is out of range, value must between 0 and 1");
    }
    if is_aof && parse_i64(args[2]).is_none_or(i64::is_negative) {
        return refuse("ERR value is out of range, must be positive");
    }
    match parse_i64(args[args.len() - 1]) {
        None => return refuse("ERR timeout is not an integer or out of range"),
        Some(..0) => return refuse("ERR timeout is negative"),
        Some(timeout_ms) if now.0.checked_add(timeout_ms).is_none() => return refuse("ERR timeout is out of range"),
        Some(_) => {}
    }
    if is_aof {
        reply.array(2);
        reply.integer(0);
    }
    reply.integer(0);
    Ok(())
}
