//! Commands as grammars, and random rounds of them. `tests/differential/commands.txt` says how a line is read.

use std::fmt;

use kvorum::types::rng::Rng;

use super::coverage::Words;
use super::pattern::Pattern;
use super::reply::How;
use super::values::Values;

/// Commands that are sent above `maxmemory`, in a round that has such a phase.
const FULL_COMMANDS: usize = 600;

/// The server that kvorum is compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Peer {
    Redis,
    Valkey,
}

impl Peer {
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "redis8" => Some(Self::Redis),
            "valkey" => Some(Self::Valkey),
            _ => None,
        }
    }

    /// The lines of a file that hold for this peer, without comments. `redis8:` or `valkey:` limits a line to one.
    pub(crate) fn lines(self, text: &str) -> impl Iterator<Item = &str> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.filter_map(move |line| {
            match line.split_once(": ").and_then(|(name, rest)| Some((Self::named(name)?, rest))) {
                Some((peer, rest)) => (peer == self).then_some(rest),
                None => Some(line),
            }
        })
    }
}

/// One request, and how its replies are compared.
#[derive(Clone)]
pub(crate) struct Command {
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) how: How,
    /// Changes a setting or empties the store: shrinking keeps it.
    pub(crate) fixed: bool,
    /// It is sent in one transaction with its neighbours that are queued too.
    pub(crate) queued: bool,
}

impl Command {
    fn fixed(line: &str) -> Self {
        let args = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        Self { args, how: How::Any, fixed: true, queued: false }
    }
}

/// Commands that begin with an empty store and set all settings that matter.
pub(crate) struct Round {
    pub(crate) peer: Peer,
    pub(crate) commands: Vec<Command>,
    /// Whether keyspace events are on, and compared.
    pub(crate) has_events: bool,
}

/// As a script for redis-cli.
impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for unit in self.commands.chunk_by(|a, b| a.queued && b.queued) {
            let (before, after) = if unit[0].queued { ("MULTI\n", "EXEC\n") } else { ("", "") };
            f.write_str(before)?;
            unit.iter().try_for_each(|command| writeln!(f, "{command}"))?;
            f.write_str(after)?;
        }
        Ok(())
    }
}

/// As a line for redis-cli.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, arg) in self.args.iter().enumerate() {
            let space = if index > 0 { " " } else { "" };
            let plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
            if !arg.is_empty() && arg.iter().all(plain) {
                write!(f, "{space}{}", String::from_utf8_lossy(arg))?;
            } else {
                write!(f, "{space}\"")?;
                for &byte in arg {
                    match byte {
                        b'"' | b'\\' => write!(f, "\\{}", char::from(byte))?,
                        b' '..=b'~' => write!(f, "{}", char::from(byte))?,
                        _ => write!(f, "\\x{byte:02x}")?,
                    }
                }
                write!(f, "\"")?;
            }
        }
        Ok(())
    }
}

struct Template {
    weight: u64,
    /// Only in one round of four.
    seldom: bool,
    how: How,
    /// Never with an argument too few or too many.
    strict: bool,
    /// Always in a transaction.
    queued: bool,
    name: String,
    pattern: Pattern,
}

impl Template {
    fn parse(weight: &str, how: &str, name: &str, pattern: &str) -> Option<Self> {
        Some(Self {
            weight: weight.trim_end_matches('~').parse().ok()?,
            seldom: weight.ends_with('~'),
            how: How::named(how.trim_end_matches(['!', '^']))?,
            strict: how.contains('!'),
            queued: how.contains('^'),
            name: name.to_owned(),
            pattern: Pattern::parse(pattern),
        })
    }

    fn command(&self, values: &mut Values<'_>, queued: bool) -> Command {
        let name = if values.chance(50) { self.name.to_ascii_lowercase() } else { self.name.clone() };
        let mut args = vec![name.into_bytes()];
        self.pattern.produce(values, &mut args);
        // Occasionally too few or too many.
        if self.strict {
        } else if values.chance(200) && args.len() > 1 {
            args.pop();
        } else if values.chance(200) {
            args.push(b"extra".to_vec());
        }
        Command { args, how: self.how, fixed: false, queued: queued || self.queued }
    }
}

/// All commands that are drawn from.
pub(crate) struct Grammar {
    peer: Peer,
    templates: Vec<Template>,
    /// Settings that every round chooses a value of.
    settings: Vec<(String, Vec<String>)>,
    /// How every key is looked at in the end; `KEY` stands for it.
    looks: Vec<(String, How)>,
    /// What is left out on purpose.
    pub(crate) skipped: Words,
}

impl Grammar {
    pub(crate) fn parse(text: &str, peer: Peer) -> Self {
        let mut grammar =
            Self { peer, templates: Vec::new(), settings: Vec::new(), looks: Vec::new(), skipped: Words::new() };
        let mut definitions: Vec<(String, String)> = Vec::new();
        for line in peer.lines(text) {
            let line = definitions.iter().fold(line.to_owned(), |line, (name, pattern)| line.replace(name, pattern));
            let words: Vec<&str> = line.split_whitespace().collect();
            let rest = || words[2..].iter().map(|word| (*word).to_owned());
            match words[0] {
                "define" => definitions.push((format!("{{{}}}", words[1]), format!("({})", words[2..].join(" ")))),
                "config" => grammar.settings.push((words[1].to_owned(), rest().collect())),
                "skip" => grammar.skipped.entry(words[1].to_owned()).or_default().extend(rest()),
                "look" => {
                    let how = How::named(words[1]).unwrap_or_else(|| panic!("no way to compare: {line}"));
                    grammar.looks.push((words[2..].join(" "), how));
                }
                weight => {
                    assert!(!line.contains('{'), "something is not defined: {line}");
                    let template = Template::parse(weight, words[1], words[2], &words[3..].join(" "));
                    grammar
                        .templates
                        .push(template.unwrap_or_else(|| panic!("no weight or no way to compare: {line}")));
                }
            }
        }
        grammar
    }

    /// Its commands with their literal words.
    pub(crate) fn words(&self) -> Words {
        let mut words = Words::new();
        self.templates.iter().for_each(|it| it.pattern.add_words(words.entry(it.name.clone()).or_default()));
        words
    }

    /// Keeps the commands whose names begin with one of these prefixes, which commas separate.
    pub(crate) fn keep_only(&mut self, prefixes: &str) {
        for prefix in prefixes.split(',') {
            assert!(self.templates.iter().any(|it| it.name.starts_with(prefix)), "no command begins with {prefix}");
        }
        self.templates.retain(|template| prefixes.split(',').any(|prefix| template.name.starts_with(prefix)));
    }

    pub(crate) fn leave_out(&mut self, name: &str) {
        self.templates.retain(|template| template.name != name);
    }

    pub(crate) fn len(&self) -> usize {
        self.templates.len()
    }

    /// A round: settings, random commands, and at the end a look at all keys. One of three speaks RESP3. One of five has keyspace
    /// events, and two others have a phase above `maxmemory`.
    pub(crate) fn round(&self, rng: &mut Rng, count: usize) -> Round {
        let kind = rng.below(5);
        let (has_events, full_from) = (kind == 0, (kind > 2).then_some(count / 2));
        let hello = if rng.below(3) == 0 { "HELLO 3" } else { "HELLO 2" };
        let mut commands = [hello, "CONFIG SET maxmemory 0", "FLUSHALL"].map(Command::fixed).to_vec();
        for (name, values) in &self.settings {
            let value = &values[rng.below(values.len() as u64) as usize];
            commands.push(Command::fixed(&format!("CONFIG SET {name} {value}")));
        }
        commands.push(Command::fixed(&format!(
            "CONFIG SET notify-keyspace-events {}",
            if has_events { "EAmn" } else { "" }
        )));
        let mut values = Values::new(rng);
        // With `--only`, all that is left may be seldom.
        let seldom = values.chance(4) || self.templates.iter().all(|template| template.seldom);
        let drawn: Vec<&Template> = self.templates.iter().filter(|template| seldom || !template.seldom).collect();
        let drawn: Vec<&Template> =
            drawn.into_iter().flat_map(|it| std::iter::repeat_n(it, it.weight as usize)).collect();
        let mut to_queue = 0u64;
        for number in 0..count {
            match full_from.and_then(|from| number.checked_sub(from)) {
                Some(0) => commands.push(Command::fixed("CONFIG SET maxmemory 1")),
                Some(FULL_COMMANDS) => commands.push(Command::fixed("CONFIG SET maxmemory 0")),
                _ => {}
            }
            to_queue = if values.chance(60) { 1 + values.below(6) } else { to_queue.saturating_sub(1) };
            let template = drawn[values.below(drawn.len() as u64) as usize];
            commands.push(template.command(&mut values, to_queue > 0));
        }
        for key in &values.all_keys() {
            for (line, how) in &self.looks {
                let mut args: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
                args.iter_mut().filter(|arg| *arg == b"KEY").for_each(|arg| arg.clone_from(key));
                commands.push(Command { args, how: *how, fixed: false, queued: false });
            }
        }
        Round { peer: self.peer, commands, has_events }
    }
}
