//! The comparison of a round's replies and keyspace events.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use super::connection::{Server, encode};
use super::geo::Search;
use super::grammar::{Command, Peer, Round};
use super::known::Known;
use super::marks::Marks;
use super::reply::{How, Value, elements_of};

/// Commands that are sent before their replies are read. Few enough for requests to fit the sockets' buffers: then no
/// server waits for its replies to be read before it reads on.
const BATCH: usize = 100;

/// What a server is sent. Of a single key Redis's PFCOUNT notes the count in the value, where GET shows it; here PFCOUNT is a
/// read. With the key twice the reference answers the same and notes nothing. Where a count may have been written into
/// the value with SETRANGE, which only PFCOUNT of the single key believes, all servers are sent the key twice.
fn encode_command(command: &Command, to_reference: bool, out: &mut Vec<u8>) {
    match &command.args[..] {
        [name, key] if name.eq_ignore_ascii_case(b"PFCOUNT") && (to_reference || key.starts_with(b"c")) => {
            encode(&[name.clone(), key.clone(), key.clone()], out);
        }
        args => encode(args, out),
    }
}

/// What is sent for a command of a round: often it alone, sometimes with others that say how to judge its reply.
struct Exchange {
    before: Option<Vec<Vec<u8>>>,
    after: Vec<Vec<Vec<u8>>>,
}

impl Exchange {
    fn of(command: &Command) -> Self {
        match (command.how, command.args.last()) {
            (How::Encoding, Some(key)) => Self { before: Some(vec![b"TYPE".to_vec(), key.clone()]), after: Vec::new() },
            (How::Geo, _) => {
                let search = Search::of(&command.args);
                Self { before: Some(search.before()), after: search.after() }
            }
            _ => Self { before: None, after: Vec::new() },
        }
    }

    fn encode(&self, command: &Command, to_reference: bool, out: &mut Vec<u8>) {
        self.before.iter().for_each(|args| encode(args, out));
        encode_command(command, to_reference, out);
        self.after.iter().for_each(|args| encode(args, out));
    }

    /// The number of its requests.
    fn len(&self) -> usize {
        usize::from(self.before.is_some()) + 1 + self.after.len()
    }

    /// The reply to the command itself.
    fn own<'r>(&self, replies: &'r [Vec<u8>]) -> &'r [u8] {
        &replies[usize::from(self.before.is_some())]
    }
}

/// A command, or the commands of a transaction.
struct Unit<'a> {
    commands: &'a [Command],
    exchanges: Vec<Exchange>,
    has_events: bool,
}

/// What a server made of a unit.
struct Answer {
    /// For each exchange. In a transaction that was discarded, the error of EXEC stands for each `QUEUED`.
    replies: Vec<Vec<Vec<u8>>>,
    events: Vec<String>,
}

impl<'a> Unit<'a> {
    fn of(commands: &'a [Command], round: &Round) -> Self {
        let has_events = round.has_events && !commands[0].fixed;
        Self { commands, exchanges: commands.iter().map(Exchange::of).collect(), has_events }
    }

    fn is_transaction(&self) -> bool {
        self.commands[0].queued
    }

    fn encode(&self, to_reference: bool, end_keys: &[String], out: &mut Vec<u8>) {
        if self.is_transaction() {
            encode(&["MULTI"], out);
        }
        self.commands.iter().zip(&self.exchanges).for_each(|(command, it)| it.encode(command, to_reference, out));
        if self.is_transaction() {
            encode(&["EXEC"], out);
        }
        if self.has_events {
            end_keys.iter().for_each(|key| encode(&["SET", key.as_str(), ""], out));
        }
    }

    fn receive(&self, server: &mut Server) -> Answer {
        let connection = &mut server.commands;
        if self.is_transaction() {
            assert_eq!(connection.receive(), b"+OK\r\n", "{} refuses MULTI", server.name);
        }
        let count = self.exchanges.iter().map(Exchange::len).sum();
        let mut replies: Vec<Vec<u8>> = (0..count).map(|_| connection.receive().to_vec()).collect();
        if self.is_transaction() {
            let executed = connection.receive();
            let mut results = elements_of(executed).into_iter();
            for reply in replies.iter_mut().filter(|reply| *reply == b"+QUEUED\r\n") {
                *reply = results.next().unwrap_or(executed).to_vec();
            }
        }
        let mut events = Vec::new();
        if self.has_events {
            for _ in &server.end_keys {
                connection.receive();
            }
            events = server.events();
            // Only the peers tell the misses of a command that fails; and they look some keys up twice.
            let has_failed = replies.iter().any(|reply| reply[0] == b'-');
            let mut missed = HashSet::new();
            events.retain(|event| !event.starts_with("keymiss") || (!has_failed && missed.insert(event.clone())));
        }
        let mut replies = replies.into_iter();
        Answer { replies: self.exchanges.iter().map(|it| replies.by_ref().take(it.len()).collect()).collect(), events }
    }
}

/// Whether replies that differ as bytes are as good as equal.
fn agree(peer: Peer, command: &Command, exchange: &Exchange, expected: &[Vec<u8>], found: &[Vec<u8>]) -> bool {
    let values = |replies: &[Vec<u8>]| replies.iter().map(|reply| Value::read(reply)).collect::<Vec<_>>();
    let found_values = || {
        let mut found = values(found);
        if peer == Peer::Valkey {
            found.iter_mut().for_each(super::geo::write_points_as_valkey);
        }
        found
    };
    // A `Value` does not tell all types of RESP3 apart.
    exchange.own(expected)[0] == exchange.own(found)[0]
        && match command.how {
            How::Geo => Search::of(&command.args).agree(&values(expected), &found_values()),
            How::Points => values(expected) == found_values(),
            how => how.agree(exchange.own(expected), exchange.own(found)),
        }
}

/// Two servers that answered differently.
pub(crate) struct Difference {
    /// Position in the round of the command, or of the last one of its transaction.
    pub(crate) index: usize,
    /// Position of the server among all.
    pub(crate) server: usize,
    command: String,
    expected: (Arc<str>, Value),
    found: (Arc<str>, Value),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (reference, expected) = &self.expected;
        let (name, found) = &self.found;
        write!(f, "{}\n  {reference}: {expected}\n  {name}: {found}", self.command)
    }
}

/// A difference in a unit: the position of its command, the line that `known.txt` sees, and what the two servers said.
type Mismatch = (usize, String, Value, Value);

/// The differences between two answers. `marks` are those after the unit.
fn mismatches(peer: Peer, unit: &Unit<'_>, marks: &Marks, name: &str, answers: [&Answer; 2]) -> Vec<Mismatch> {
    let mut mismatches = Vec::new();
    for (index, (command, exchange)) in unit.commands.iter().zip(&unit.exchanges).enumerate() {
        let [expected, found] = answers.map(|answer| &answer.replies[index]);
        let skipped = command.how == How::Encoding && !name.ends_with("hash");
        if skipped || expected == found || agree(peer, command, exchange, expected, found) {
            continue;
        }
        // All replies, where the command's own may be the same.
        let shown = |replies: &[Vec<u8>]| match command.how {
            How::Geo => Value::Array(replies.iter().map(|reply| Value::read(reply)).collect()),
            _ => Value::read(exchange.own(replies)),
        };
        let kind = (command.how == How::Encoding).then(|| expected[0][1..].trim_ascii_end());
        mismatches.push((index, command.to_string() + &marks.of(command, kind), shown(expected), shown(found)));
    }
    if answers[0].events != answers[1].events {
        let commands: Vec<String> = unit.commands.iter().map(Command::to_string).collect();
        let [expected, found] = answers.map(|answer| Value::Bulk(answer.events.join(", ").into_bytes()));
        mismatches.push((0, format!("events of {}", commands.join("; ")), expected, found));
    }
    mismatches
}

/// How much of a round was compared.
#[derive(Clone, Copy)]
pub(crate) struct Compared {
    pub(crate) commands: usize,
    /// Those of them that the peer refused.
    pub(crate) refused: u64,
}

/// The commands that may write, in lower case and without their subcommands.
fn writes_of(server: &mut Server) -> HashSet<Vec<u8>> {
    let Value::Array(names) = server.commands.call(&["COMMAND", "LIST", "FILTERBY", "ACLCAT", "write"]) else {
        panic!("{} does not list its commands", server.name)
    };
    let names = names.iter().filter_map(|name| match name {
        Value::Bulk(name) => name.split(|&byte| byte == b'|').next(),
        _ => None,
    });
    names.map(<[u8]>::to_vec).collect()
}

/// Whether one server refused a write that the other executed, so that their data may differ from now on.
fn diverges(writes: &HashSet<Vec<u8>>, name: &[u8], expected: &Value, found: &Value) -> bool {
    expected.is_error() != found.is_error() && writes.contains(&name.to_ascii_lowercase())
}

/// Sends a round to all servers and compares their answers with those of the first. The round ends early at a known difference
/// after which the data may differ.
pub(crate) fn compare(servers: &mut [Server], round: &Round, known: &mut Known) -> Result<Compared, Box<Difference>> {
    let (reference, others) = servers.split_first_mut().expect("there is a reference");
    let (mut refused, mut done) = (0, 0);
    let mut marks = Marks::default();
    let writes = writes_of(reference);
    let units: Vec<&[Command]> = round.commands.chunk_by(|a, b| a.queued && b.queued).collect();
    // Shards execute a pipeline side by side, so the events of its commands would mix. A setting must reach all nodes first.
    let is_sharded = reference.end_keys.len() > 1;
    let runs = units.chunk_by(|a, b| !(is_sharded && (round.has_events || a[0].fixed || b[0].fixed)));
    for batch in runs.flat_map(|run| run.chunks(BATCH)) {
        let units: Vec<Unit<'_>> = batch.iter().map(|commands| Unit::of(commands, round)).collect();
        let (mut request, mut for_reference) = (Vec::new(), Vec::new());
        for unit in &units {
            unit.encode(false, &reference.end_keys, &mut request);
            unit.encode(true, &reference.end_keys, &mut for_reference);
        }
        reference.commands.send(&for_reference);
        others.iter_mut().for_each(|server| server.commands.send(&request));
        // All replies of the batch are read, or they would be taken for those of the next round.
        let (mut failure, mut has_diverged) = (None, false);
        for unit in &units {
            if has_diverged {
                unit.receive(reference);
                for other in others.iter_mut() {
                    unit.receive(other);
                }
                continue;
            }
            unit.commands.iter().for_each(|command| marks.follow(command));
            let expected = unit.receive(reference);
            let own = unit.exchanges.iter().zip(&expected.replies).map(|(exchange, replies)| exchange.own(replies));
            refused += own.filter(|reply| reply[0] == b'-').count() as u64;
            done += unit.commands.len();
            for (server, other) in others.iter_mut().enumerate() {
                let found = unit.receive(other);
                for (index, line, expected, found) in
                    mismatches(round.peer, unit, &marks, &other.name, [&expected, &found])
                {
                    if failure.is_some() {
                        break;
                    }
                    if known.covers(&line, &expected, &found) {
                        if diverges(&writes, &unit.commands[index].args[0], &expected, &found) {
                            has_diverged = true;
                            break;
                        }
                    } else {
                        let place = if unit.is_transaction() {
                            format!(" (command {} in MULTI)", index + 1)
                        } else {
                            String::new()
                        };
                        failure = Some(Box::new(Difference {
                            index: done - 1,
                            server: server + 1,
                            command: line + &place,
                            expected: (reference.name.clone(), expected),
                            found: (other.name.clone(), found),
                        }));
                    }
                }
            }
        }
        let first = &batch[0][0];
        if first.fixed && first.args[0] == b"CONFIG" {
            others.iter_mut().for_each(|server| server.configure_members(&first.args));
        }
        if let Some(failure) = failure {
            return Err(failure);
        }
        if has_diverged {
            break;
        }
    }
    Ok(Compared { commands: done, refused })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_one_side_refuses_ends_a_round() {
        let writes = HashSet::from([b"sort".to_vec()]);
        let (error, one) = (Value::Error(b"ERR".to_vec()), Value::Integer(1));
        assert!(diverges(&writes, b"SORT", &one, &error) && diverges(&writes, b"sort", &error, &one));
        assert!(!diverges(&writes, b"SORT", &error, &error) && !diverges(&writes, b"SORT", &one, &Value::Null));
        assert!(!diverges(&writes, b"BITCOUNT", &one, &error));
    }
}
