//! A user's permissions, and the check of a request against them.

use super::denial::{Denial, Reason};
use super::needs::{Need, Rights, needs_of};
use super::rule::{AclError, Applied, Channels, SYNTAX, apply_all, join, words};
use super::selector::Selector;
use crate::command::categories::full_name;
use crate::command::{CommandSpec, Flags, find_subcommand};
use crate::types::Db;

#[derive(Clone)]
pub(crate) struct Permissions {
    /// The first is the root selector, which has the rules that are not in parentheses.
    selectors: Vec<Selector>,
    rules: Vec<u8>,
    is_unrestricted: bool,
}

impl std::fmt::Debug for Permissions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.rules.escape_ascii())
    }
}

impl Permissions {
    pub(super) fn new(selectors: Vec<Selector>) -> Self {
        let (rules, is_unrestricted) = (text_of(&selectors), selectors.iter().any(Selector::is_unrestricted));
        Self { selectors, rules, is_unrestricted }
    }

    /// Parses rules, such as those from [`Self::rules`]. Empty rules allow nothing. Password rules are rejected.
    pub(crate) fn parse(rules: &[u8]) -> Result<Self, AclError> {
        let mut selectors = vec![Selector::new(Channels::None)];
        apply_all(words(rules), |rule| apply(&mut selectors, rule, Channels::None))?;
        Ok(Self::new(selectors))
    }

    #[inline]
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.is_unrestricted
    }

    /// Returns the canonical text, which is never empty.
    pub(crate) fn rules(&self) -> &[u8] {
        &self.rules
    }

    pub(crate) fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Checks a request in database `db`. The caller must have checked the arity. A denial names the first missing
    /// permission of the selector that passed the most checks.
    pub(crate) fn check(&self, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> Result<(), Denial> {
        if self.is_unrestricted || spec.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        let subcommand = args.get(1).and_then(|name| find_subcommand(spec, name));
        self.check_needs(spec, args, &needs_of(spec, subcommand, db, args))
    }

    /// Checks that a command may read, and if `write` also write, all keys of database 0 with the given prefixes.
    pub(crate) fn check_prefixes(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        prefixes: &[Vec<u8>],
        write: bool,
    ) -> Result<(), Denial> {
        let needs = prefixes.iter().map(|prefix| Need::Prefix(prefix, Rights { read: true, write }));
        self.check_needs(spec, args, &Vec::from_iter([Need::Database(Db(0))].into_iter().chain(needs)))
    }

    fn check_needs(&self, spec: &CommandSpec, args: &[&[u8]], needs: &[Need<'_>]) -> Result<(), Denial> {
        let subcommand = args.get(1).and_then(|name| find_subcommand(spec, name));
        let mut furthest = None;
        for selector in self.selectors.iter().filter(|selector| selector.commands.allow(spec, subcommand, args)) {
            match needs.iter().position(|&need| !selector.grants(need)) {
                None => return Ok(()),
                missing => furthest = furthest.max(missing),
            }
        }
        Err(match furthest {
            Some(missing) => needs[missing].denial(),
            None => Denial::new(Reason::Command, full_name(spec, subcommand).as_bytes()),
        })
    }

    /// Returns whether the user may read `key` in all databases. `None` asks about all keys. Ignores command rules.
    pub(crate) fn allows_reading(&self, key: Option<&[u8]>) -> bool {
        let need = key.map_or(Need::AllKeys(Reason::Key, b"*"), |key| Need::Key(key, Rights::READ));
        self.selectors.iter().any(|selector| selector.grants(Need::AllDatabases) && selector.grants(need))
    }

    /// Returns true only if these permissions allow all that `other` does.
    pub(super) fn include(&self, other: &Self) -> bool {
        other.selectors.iter().all(|wanted| self.selectors.iter().any(|own| own.includes(wanted)))
    }

    /// Returns whether a client may stay subscribed to a channel or a pattern.
    pub(crate) fn allows_subscription(&self, name: &[u8], is_pattern: bool) -> bool {
        let need = if is_pattern { Need::ChannelPattern(name) } else { Need::Channel(name) };
        self.selectors.iter().any(|selector| selector.grants(need))
    }
}

fn text_of(selectors: &[Selector]) -> Vec<u8> {
    let others = selectors[1..].iter().map(|selector| [b"(", selector.text().as_slice(), b")"].concat());
    join(std::iter::once(selectors[0].text()).chain(others))
}

pub(super) fn apply(selectors: &mut Vec<Selector>, rule: &[u8], channels: Channels) -> Applied {
    match rule {
        [b'(', rules @ .., b')'] => {
            let mut selector = Selector::new(channels);
            for rule in words(rules) {
                // Reject a rule that ends in `)`: when the canonical text is parsed, it would end the selector early.
                if rule.ends_with(b")") {
                    return Err(SYNTAX);
                }
                selector.apply(rule)?;
            }
            selectors.push(selector);
        }
        _ if rule.eq_ignore_ascii_case(b"clearselectors") => selectors.truncate(1),
        _ => selectors[0].apply(rule)?,
    }
    Ok(())
}
