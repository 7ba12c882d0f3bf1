//! Guesses from a script's string literals whether it may call INFO or PUBSUB, publish, search, or act on all keys.
//!
//! The client's node uses the guess to route the script and to prepare replies for it. A wrong guess wastes time or
//! gives the script an error or an inexact reply, but never makes replicas diverge.

mod channels;

use std::collections::BTreeSet;

use super::tokens::Token::{self, Name, String, Symbol};
use super::tokens::{Tokens, is_in_name};
use crate::command::{CommandSpec, Growth, Handler, Holds, ServerCommand, find};
use crate::ordered::IntoTree;
use channels::Templates;

/// The INFO argument that selects all sections.
const EVERYTHING: &[u8] = b"everything";
/// A script that names more INFO sections than this gets all of them.
const SECTIONS_MAX: usize = 32;
/// The arguments of a call are guessed from at most this many tokens.
const CALL_TOKENS_MAX: usize = 128;
/// Levels of nested string literals to scan. A string may hold code for `loadstring`, or a command in JSON.
const NESTING_MAX: usize = 3;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The INFO sections that the script names.
    sections: BTreeSet<Vec<u8>>,
    /// The script stores the string `info`, which may then become a command name through a variable.
    stores_info: bool,
    names_pubsub: bool,
    names_search: bool,
    names_flush: bool,
    /// The script names a command that may build a whole value in memory.
    names_builder: bool,
    /// The script has such a command's name in a place from which it may reach a call through a variable.
    stores_builder: bool,
    /// The script names a command such as SETBIT, which can make a string long with few arguments.
    pub(crate) extends_strings: bool,
    /// The script calls commands whose names are not literals.
    has_variable_commands: bool,
    pub(crate) may_publish: bool,
    names_publish: bool,
    /// The script names PUBLISH or SPUBLISH and may use the reply.
    counts_receivers: bool,
    /// The script may use the reply of a command whose name is not a literal.
    uses_variable_replies: bool,
    /// The script may drop the reply of such a command.
    drops_variable_replies: bool,
    channels: Templates,
    /// The script names a command that operates on all keys, other than SWAPDB, KEYRANGE and KEYCOUNT.
    pub(crate) names_all_keys: bool,
}

impl Usage {
    pub(super) fn of(text: &[u8]) -> Self {
        let mut usage = Self { channels: Templates::of(text), ..Self::default() };
        usage.scan(&text.to_ascii_lowercase(), NESTING_MAX);
        usage.names_builder |= usage.stores_builder && usage.has_variable_commands;
        usage.may_publish = usage.names_publish || usage.has_variable_commands;
        if usage.sections.len() > SECTIONS_MAX || (usage.stores_info && usage.has_variable_commands) {
            usage.sections = [EVERYTHING.to_vec()].into_set();
        }
        usage
    }

    fn scan(&mut self, text: &[u8], nesting: usize) {
        let (mut tokens, mut before) = (Tokens::of(text), [Symbol(b";"); 2]);
        // `before_name` holds the two tokens before the most recent dotted name, such as `redis.call`.
        let (mut before_name, mut open_tables) = (before, 0);
        while let Some(token) = tokens.next() {
            match token {
                Symbol(b"{") => open_tables += 1,
                Symbol(b"}") => open_tables -= 1,
                Symbol(b"(") if is_call(before[1]) => {
                    if !matches!(tokens.peek(), [String(_), Symbol(b"," | b")")] | [Name(b"function"), _]) {
                        self.has_variable_commands = true;
                        let is_statement = ends_statement(before_name[1], open_tables > 0);
                        self.uses_variable_replies |= !is_statement;
                        self.drops_variable_replies |= is_statement;
                    }
                }
                Name(_) if before[1] != Symbol(b".") => before_name = before,
                // `call` is assigned or passed on. The scan follows only aliases ending in `call`, such as `rcall`.
                Name(b"call" | b"pcall") if !matches!(tokens.peek(), [Symbol(b"(") | String(_)]) => {
                    let escapes = !is_call(before_name[0]);
                    self.has_variable_commands |= escapes;
                    self.uses_variable_replies |= escapes;
                    self.drops_variable_replies |= escapes;
                }
                String(word) => {
                    let is_statement = ends_statement(before_name[1], open_tables > 0);
                    self.note_literal(word, Role::after(before, is_statement), &tokens);
                    if nesting > 0 {
                        self.scan(word, nesting - 1);
                    }
                }
                Name(_) | Symbol(_) => {}
            }
            before = [before[1], token];
        }
    }

    fn note_literal(&mut self, word: &[u8], role: Role, behind: &Tokens<'_>) {
        let Some(spec) = find(word) else { return };
        self.names_search |= spec.reads_indexes();
        self.names_flush |= spec.is_flush();
        self.names_builder |= match spec.holds {
            Holds::Elements(_) => role != Role::Data && spec.holds.is_unbounded(&guessed_request(spec, behind.clone())),
            _ => spec.builds_values(),
        };
        self.stores_builder |= spec.builds_values() && !matches!(role, Role::Command { .. });
        self.extends_strings |= matches!(spec.growth, Growth::Offset(_));
        self.names_all_keys |= spec.is_about_all_keys() && !spec.is_swap() && !spec.is_key_range();
        self.names_publish |= spec.is_message();
        self.counts_receivers |= spec.is_message() && role != Role::Command { drops_reply: true };
        self.names_pubsub |= word == b"pubsub" && role != Role::Data;
        if word == b"info" {
            match (role, literal_arguments(behind.clone())) {
                // `info` as the first argument of an unknown function with non-literal arguments is likely a log level.
                (Role::Data, _) | (Role::FirstArgument, None) => {}
                (Role::Stored, _) => self.stores_info = true,
                (_, None) => self.sections.extend([EVERYTHING.to_vec()]),
                (_, Some(names)) if names.is_empty() => self.sections.extend([b"default".to_vec()]),
                (_, Some(names)) => self.sections.extend(names.into_iter().map(<[u8]>::to_vec)),
            }
        }
    }

    /// Returns whether a call with these keys and arguments may use the reply of PUBLISH or SPUBLISH.
    pub(crate) fn may_count_receivers(&self, values: &[&[u8]]) -> bool {
        let names = |value: &&[u8]| ends_of_publish(value).any(|end| !value.get(end).is_some_and(is_in_name));
        self.counts_receivers || (self.uses_variable_replies && values.iter().any(names))
    }

    /// Returns whether the script may use the reply of a PUBLISH whose name it computes, or reads from a key.
    pub(crate) fn may_count_unseen(&self) -> bool {
        self.uses_variable_replies
    }

    /// Returns whether the script uses the reply of every PUBLISH that it may send.
    pub(crate) fn uses_every_count(&self) -> bool {
        !self.drops_variable_replies && !self.names_publish
    }

    /// Returns whether a call with these keys and arguments may build a whole value in memory, as SUNIONSTORE does.
    pub(crate) fn may_build_values(&self, values: &[&[u8]]) -> bool {
        self.names_builder || self.is_passed(values, CommandSpec::builds_values)
    }

    /// Returns whether the script, or with variable commands one of `values`, names PUBLISH or SPUBLISH.
    pub(crate) fn is_told_to_publish(&self, values: &[&[u8]]) -> bool {
        self.names_publish
            || (self.has_variable_commands && values.iter().any(|value| ends_of_publish(value).next().is_some()))
    }

    /// Returns the channels on which a call with these keys and arguments may publish, unless they are unpredictable or
    /// exceed `limits`, which are their number and their total length.
    pub(crate) fn channels(&self, values: &[&[u8]], limits: (usize, usize)) -> Option<Vec<Vec<u8>>> {
        self.channels.fill(values, limits)
    }

    /// Returns the INFO sections that a call with these keys and arguments may request.
    pub(crate) fn info_sections(&self, values: &[&[u8]]) -> Vec<&[u8]> {
        if self.is_passed(values, |spec| matches!(spec.handler, Handler::Server(ServerCommand::Info))) {
            vec![EVERYTHING]
        } else {
            self.sections.iter().map(Vec::as_slice).collect()
        }
    }

    pub(crate) fn may_call_pubsub(&self, values: &[&[u8]]) -> bool {
        self.names_pubsub
            || self.is_passed(values, |spec| matches!(spec.handler, Handler::Server(ServerCommand::Pubsub)))
    }

    /// Returns whether a call with these keys and arguments may read a search index.
    pub(crate) fn may_search(&self, values: &[&[u8]]) -> bool {
        self.names_search || self.is_passed(values, CommandSpec::reads_indexes)
    }

    pub(crate) fn may_flush(&self, values: &[&[u8]]) -> bool {
        self.names_flush || self.is_passed(values, CommandSpec::is_flush)
    }

    fn is_passed(&self, values: &[&[u8]], is_wanted: fn(&CommandSpec) -> bool) -> bool {
        self.has_variable_commands && values.iter().any(|value| find(value).is_some_and(is_wanted))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The first argument of `redis.call`, or of a function with a similar name.
    Command {
        drops_reply: bool,
    },
    /// The first argument of another function.
    FirstArgument,
    /// Assigned to a variable, first in a table, or passed through `pcall`, so it may become a command name.
    Stored,
    Data,
}

impl Role {
    fn after(before: [Token<'_>; 2], is_statement: bool) -> Self {
        match before {
            [callee, Symbol(b"(")] | [_, callee] if is_call(callee) => Self::Command { drops_reply: is_statement },
            [_, Symbol(b"(")] => Self::FirstArgument,
            [_, Symbol(b"{" | b"=")] => Self::Stored,
            [callee, Symbol(b",")] if is_call(callee) => Self::Stored,
            _ => Self::Data,
        }
    }
}

/// Returns the position after each `publish` in a value, which may be a list of commands in JSON.
fn ends_of_publish(value: &[u8]) -> impl Iterator<Item = usize> {
    const NAME: &[u8] = b"publish";
    let ends = memchr::memchr2_iter(b'p', b'P', value).map(|at| at + NAME.len());
    ends.filter(|&end| value.get(end - NAME.len()..end).is_some_and(|word| word.eq_ignore_ascii_case(NAME)))
}

fn is_call(token: Token<'_>) -> bool {
    matches!(token, Name(name) if name.ends_with(b"call"))
}

/// Returns whether a name that follows this token starts a new statement.
fn ends_statement(token: Token<'_>, is_in_table: bool) -> bool {
    match token {
        Name(b"return" | b"if" | b"elseif" | b"while" | b"until" | b"and" | b"or" | b"not" | b"in") => false,
        Name(_) | String(_) | Symbol(b")" | b"]" | b"}") => true,
        Symbol(symbol) => symbol == b";" && !is_in_table,
    }
}

/// Returns a command's request, given the tokens after its name. An argument that is not a literal becomes 0, which as
/// a count means no limit.
fn guessed_request<'t>(spec: &CommandSpec, tokens: Tokens<'t>) -> Vec<&'t [u8]> {
    const UNKNOWN: &[u8] = b"0";
    let (mut args, mut depth, mut starts_argument) = (vec![spec.name.as_bytes()], 0, false);
    for token in tokens.take(CALL_TOKENS_MAX) {
        let last = args.len() - 1;
        match token {
            Symbol(b")" | b"}") if depth == 0 => break,
            Symbol(b",") if depth == 0 => args.push(UNKNOWN),
            Symbol(b"-") if starts_argument => continue,
            String(word) if starts_argument => args[last] = word,
            Name(word) if starts_argument && word[0].is_ascii_digit() => args[last] = word,
            _ => {
                depth +=
                    i32::from(matches!(token, Symbol(b"(" | b"{"))) - i32::from(matches!(token, Symbol(b")" | b"}")));
                args[last] = UNKNOWN;
            }
        }
        starts_argument = args.len() > last + 1;
    }
    args.resize(args.len().max(spec.arity.0.unsigned_abs().into()), UNKNOWN);
    args
}

/// Returns the remaining arguments of a call, if they are at most `SECTIONS_MAX` single-word string literals.
fn literal_arguments(mut tokens: Tokens<'_>) -> Option<Vec<&[u8]>> {
    let mut words = Vec::new();
    loop {
        match (tokens.next()?, tokens.next()) {
            (Symbol(b")"), _) => return Some(words),
            (Symbol(b","), Some(String(word))) if words.len() < SECTIONS_MAX && word.iter().all(is_in_name) => {
                words.push(word)
            }
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_are_counted_only_for_a_reply_that_is_used() {
        let counts = |before: &str| {
            Usage::of(format!("{before}redis.call('PUBLISH', c, m)").as_bytes()).may_count_receivers(&[])
        };
        assert!(
            [
                "return ",
                "local n = ",
                "if ",
                "n = n + ",
                "f(",
                "t = {1; ",
                "t = { -- notify\n",
                "t = {1, ",
                "s = s..",
                "s = s .. "
            ]
            .into_iter()
            .all(counts)
        );
        assert!(!["", "f() ", "if x then ", "x = 1;\n", "x = 'a' "].into_iter().any(counts));
    }

    #[test]
    fn the_arguments_of_a_call_show_whether_it_builds_values() {
        let builds =
            |call: &str| Usage::of(format!("redis.call({call}) f(1, 2)").as_bytes()).may_build_values(&[b"Copy"]);
        for (bounded, unbounded) in [
            ("'RPOP', f(KEYS[1], 'a')", "'RPOP', KEYS[1], ARGV[1]"),
            ("'SPOP', KEYS[1], 10", "'SPOP', KEYS[1], 10 * n"),
            ("'LREM', k, -1, x", "'LREM', k, 0, x"),
            ("'XADD', unpack(a)", "'XADD', k, 'MAXLEN', n, 'DELREF', '*', f, v"),
            ("'ZRANGE', k, 0, 9", "'ZUNION', 1, k"),
            ("'GET', ARGV[1]", "ARGV[1], a, b"),
            ("'GET', a and 'LPOP' or 'RPOP'", "a and 'LPOP' or 'RPOP', k, n"),
        ] {
            assert!(!builds(bounded) && builds(unbounded), "{bounded}; {unbounded}");
        }
    }

    #[test]
    fn commands_are_found_behind_aliases_and_in_json() {
        let flushes = |text: &str, value: &[u8]| Usage::of(text.as_bytes()).may_flush(&[value]);
        assert!(flushes(r#"redis.call(unpack(cjson.decode('["flushall"]')))"#, b""));
        assert!(flushes("local r = redis.call r(ARGV[1])", b"flushall"));
        assert!(!flushes("local rcall = redis.call rcall('get', ARGV[1])", b"flushall"));
    }

    #[test]
    fn no_comment_changes_the_usage() {
        let text = "local n = redis . call ( 'publish' , c , m ) redis . call ( 'info' , 'cpu' ) return { n }";
        for comment in ["-- it's\n", "--[[ redis.call(x) 'flushall' ]]", "--[=[ ]] ('pubsub') ]=]", "-- 'ft.search'\r"]
        {
            assert_eq!(Usage::of(text.replace(' ', comment).as_bytes()), Usage::of(text.as_bytes()), "{comment}");
        }
    }

    #[test]
    fn info_is_prepared_only_where_it_may_be_called() {
        for (text, wanted) in [
            ("redis.call('INFO')", "default"),
            ("rcall( \"info\", 'Server' , 'memory' )", "memory server"),
            ("redis.call('info', ARGV[1])", "everything"),
            ("pcall(redis.call, 'info')", "everything"),
            ("return redis.call'info'", "everything"),
            ("loadstring([[return redis.call('info', 'cpu')]])", "cpu"),
            ("redis.call('hget', KEYS[1], 'info')", ""),
            ("log('info', message) local info = 'info'", ""),
        ] {
            assert_eq!(Usage::of(text.as_bytes()).info_sections(&[]).join(&b' '), wanted.as_bytes(), "{text}");
        }
        assert_eq!(Usage::of(b"redis.call(unpack(ARGV))").info_sections(&[b"Info"]), [EVERYTHING]);
        assert!(Usage::of(b"redis.call('set', 'level', ARGV[1])").info_sections(&[b"info"]).is_empty());
    }
}
