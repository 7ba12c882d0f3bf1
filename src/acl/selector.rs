//! One set of commands, keys, channels and databases that may be used together.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::commands::CommandRules;
use super::needs::{Need, Rights};
use super::rule::{Applied, Channels, SYNTAX, is_one_word, join};
use crate::command::{find, find_subcommand};
use crate::ordered::IntoTree;
use crate::types::glob;
use crate::types::number::parse_i64;

const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
    have any effect. Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
    does not have any effect. Try 'resetchannels' to start with an empty list of channels";

#[derive(Clone)]
struct Pattern {
    text: Vec<u8>,
    glob: Arc<glob::Pattern>,
}

impl Pattern {
    fn new(text: &[u8]) -> Self {
        Self { text: text.to_vec(), glob: Arc::new(glob::Pattern::new(text, false)) }
    }

    fn is_all(&self) -> bool {
        self.text == b"*"
    }

    fn matches(&self, name: &[u8]) -> bool {
        self.is_all() || self.glob.matches(name)
    }

    /// Returns whether the pattern matches every key between two bounds. Only a literal prefix plus `*` qualifies.
    fn covers(&self, bounds: [&[u8]; 2]) -> bool {
        let is_literal = |prefix: &&[u8]| !prefix.iter().any(|byte| b"*?[\\".contains(byte));
        let Some(prefix) = self.text.strip_suffix(b"*").filter(is_literal) else { return false };
        let Some((last, before)) = prefix.split_last() else { return true };
        bounds.into_iter().all(|bound| match bound {
            [b'[' | b'(', key @ ..] if key.starts_with(prefix) => true,
            // An exclusive bound may also be the first key after all keys with the prefix.
            [b'(', key @ .., end] => key == before && last.checked_add(1) == Some(*end),
            _ => false,
        })
    }
}

#[derive(Clone)]
pub(crate) struct Selector {
    pub(super) commands: CommandRules,
    keys: Vec<(Pattern, Rights)>,
    channels: Vec<Pattern>,
    /// The allowed databases. `None` allows all.
    databases: Option<BTreeSet<i32>>,
}

impl Selector {
    /// Creates a selector that allows no commands and no keys.
    pub(super) fn new(channels: Channels) -> Self {
        let channels = if channels == Channels::All { vec![Pattern::new(b"*")] } else { Vec::new() };
        Self { commands: CommandRules::default(), keys: Vec::new(), channels, databases: None }
    }

    pub(super) fn apply(&mut self, rule: &[u8]) -> Applied {
        if !is_one_word(rule) {
            return Err(SYNTAX);
        }
        match rule.to_ascii_lowercase().as_slice() {
            b"allcommands" => self.commands.apply(true, b"@all")?,
            b"nocommands" => self.commands.apply(false, b"@all")?,
            [sign @ (b'+' | b'-'), name @ ..] => self.commands.apply(*sign == b'+', name)?,
            b"allkeys" => self.add_keys(b"*", Rights::BOTH)?,
            b"resetkeys" => self.keys.clear(),
            [b'~', ..] => self.add_keys(&rule[1..], Rights::BOTH)?,
            [b'%', rest @ ..] => {
                let letters = rest.split(|&byte| byte == b'~').next().unwrap_or_default();
                if letters.is_empty() || !letters.iter().all(|letter| b"rw".contains(letter)) {
                    return Err(SYNTAX);
                }
                let rights = Rights { read: letters.contains(&b'r'), write: letters.contains(&b'w') };
                self.add_keys(rule.get(letters.len() + 2..).unwrap_or_default(), rights)?;
            }
            b"allchannels" | b"&*" => self.channels = vec![Pattern::new(b"*")],
            b"resetchannels" => self.channels.clear(),
            [b'&', ..] if self.has_all_channels() => return Err(AFTER_ALL_CHANNELS),
            [b'&', ..] if self.grants(Need::ChannelPattern(&rule[1..])) => {}
            [b'&', ..] => self.channels.push(Pattern::new(&rule[1..])),
            b"alldbs" => self.databases = None,
            b"resetdbs" => self.databases = Some(BTreeSet::new()),
            [b'd', b'b', b'=', list @ ..] => {
                self.databases =
                    Some(list.split(|&byte| byte == b',').map(database).collect::<Result<Vec<_>, _>>()?.into_set());
            }
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    fn add_keys(&mut self, text: &[u8], rights: Rights) -> Applied {
        if self.has_all_keys() && (text != b"*" || rights != Rights::BOTH) {
            return Err(AFTER_ALL_KEYS);
        }
        match self.keys.iter_mut().find(|(pattern, _)| pattern.text == text) {
            Some((_, known)) => *known = known.or(rights),
            None => self.keys.push((Pattern::new(text), rights)),
        }
        if self.has_all_keys() {
            self.keys.retain(|(pattern, _)| pattern.is_all());
        }
        Ok(())
    }

    /// Returns the key patterns that grant at least these rights.
    fn keys_with(&self, needed: Rights) -> impl Iterator<Item = &Pattern> {
        self.keys.iter().filter(move |(_, rights)| rights.or(needed) == *rights).map(|(pattern, _)| pattern)
    }

    /// Returns true only if this selector allows all that `other` does. Patterns are compared by their text.
    pub(super) fn includes(&self, other: &Self) -> bool {
        let covers = |own: &Pattern, wanted: &Pattern| own.is_all() || own.text == wanted.text;
        other.keys.iter().all(|(wanted, rights)| self.keys_with(*rights).any(|own| covers(own, wanted)))
            && other.channels.iter().all(|wanted| self.channels.iter().any(|own| covers(own, wanted)))
            && self.databases.as_ref().is_none_or(|own| other.databases.as_ref().is_some_and(|it| it.is_subset(own)))
            && self.commands.include(&other.commands)
    }

    fn has_all_keys(&self) -> bool {
        self.keys_with(Rights::BOTH).any(Pattern::is_all)
    }

    fn has_all_channels(&self) -> bool {
        self.channels.iter().any(Pattern::is_all)
    }

    pub(super) fn is_unrestricted(&self) -> bool {
        self.commands.allow_all() && self.has_all_keys() && self.has_all_channels() && self.databases.is_none()
    }

    pub(super) fn grants(&self, need: Need<'_>) -> bool {
        match need {
            Need::Database(db) => self.databases.as_ref().is_none_or(|allowed| allowed.contains(&db.0.into())),
            Need::AllDatabases => self.databases.is_none(),
            Need::Key(key, rights) => self.keys_with(rights).any(|pattern| pattern.matches(key)),
            Need::Range(bounds, rights) => self.keys_with(rights).any(|pattern| pattern.covers(bounds)),
            Need::Prefix(prefix, rights) => {
                self.keys_with(rights).any(|it| it.covers([&[b"[", prefix].concat(); 2].map(|it| &it[..])))
            }
            Need::AllKeys(..) => self.keys_with(Rights::READ).any(Pattern::is_all),
            Need::Channel(name) => self.channels.iter().any(|pattern| pattern.matches(name)),
            Need::ChannelPattern(text) => self.channels.iter().any(|pattern| pattern.is_all() || pattern.text == text),
            Need::ConfigSet => find(b"config")
                .is_some_and(|spec| self.commands.allow(spec, find_subcommand(spec, b"set"), &[b"config", b"set"])),
        }
    }

    /// Returns the rules by kind, for ACL GETUSER. Databases are listed only if restricted: Redis has no such rule.
    pub(crate) fn fields(&self) -> Vec<(&'static str, Vec<u8>)> {
        let always =
            [("commands", self.commands.text()), ("keys", self.keys_text()), ("channels", self.channels_text())];
        always.into_iter().chain(self.databases_text().map(|text| ("databases", text))).collect()
    }

    /// Returns the rules that turn a new selector into this one, regardless of `acl-pubsub-default`.
    pub(super) fn text(&self) -> Vec<u8> {
        let reset = if self.has_all_channels() { "" } else { "resetchannels" };
        let databases = self.databases_text().map(|text| if text.is_empty() { "resetdbs".into() } else { text });
        join([
            self.keys_text(),
            reset.into(),
            self.channels_text(),
            databases.unwrap_or_default(),
            self.commands.text(),
        ])
    }

    fn keys_text(&self) -> Vec<u8> {
        join(self.keys.iter().map(|(pattern, rights)| {
            let sign = match *rights {
                Rights::READ => "%R~",
                Rights::WRITE => "%W~",
                _ => "~",
            };
            [sign.as_bytes(), &pattern.text].concat()
        }))
    }

    fn channels_text(&self) -> Vec<u8> {
        join(self.channels.iter().map(|pattern| [b"&", pattern.text.as_slice()].concat()))
    }

    fn databases_text(&self) -> Option<Vec<u8>> {
        let numbers: Vec<String> = self.databases.as_ref()?.iter().map(i32::to_string).collect();
        Some(if numbers.is_empty() { Vec::new() } else { format!("db={}", numbers.join(",")).into() })
    }
}

fn database(text: &[u8]) -> Result<i32, &'static str> {
    let number = i32::try_from(parse_i64(text).ok_or(SYNTAX)?);
    number.ok().filter(|&number| number >= 0).ok_or("The provided database ID is out of range")
}
