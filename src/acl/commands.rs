//! A selector's `+` and `-` rules. The last rule that matches a command decides.

use super::absent;
use super::rule::{Applied, SYNTAX, join};
use crate::command::categories::Category;
use crate::command::{CommandSpec, Subcommand, find, find_subcommand};

const UNKNOWN: &str = "Unknown command or category name in ACL";

#[derive(Clone)]
enum Target {
    Category(&'static Category),
    /// A command with all its subcommands.
    Command(&'static CommandSpec),
    /// A command, restricted to one subcommand or first argument, which is stored in lower case.
    FirstArgument(&'static CommandSpec, Vec<u8>),
    /// A Redis or Valkey command or category that kvorum does not have.
    Absent(Vec<u8>),
}

impl Target {
    fn parse(name: &[u8], allows: bool) -> Result<Self, &'static str> {
        Self::parse_present(name, allows)
            .or_else(|why| if absent::is_accepted(name) { Ok(Self::Absent(name.to_vec())) } else { Err(why) })
    }

    fn parse_present(name: &[u8], allows: bool) -> Result<Self, &'static str> {
        if let [b'@', category @ ..] = name {
            return Category::find(category).map(Self::Category).ok_or(UNKNOWN);
        }
        let mut parts = name.split(|&byte| byte == b'|');
        let spec = parts.next().and_then(find).ok_or(UNKNOWN)?;
        let Some(first) = parts.next() else { return Ok(Self::Command(spec)) };
        let is_subcommand = find_subcommand(spec, first).is_some();
        match parts.next() {
            Some(_) if allows && is_subcommand => Err("Allowing first-arg of a subcommand is not supported"),
            None if allows && first.is_empty() => Err(SYNTAX),
            None if is_subcommand || (allows && spec.subcommands.is_empty()) => {
                Ok(Self::FirstArgument(spec, first.to_ascii_lowercase()))
            }
            _ => Err(UNKNOWN),
        }
    }

    /// Returns whether this rule makes an earlier one redundant.
    fn overrides(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Command(spec), Self::FirstArgument(other, _)) => spec.name == other.name,
            _ => self.text() == earlier.text(),
        }
    }

    fn text(&self) -> Vec<u8> {
        match self {
            Self::Category(category) => category.name.into(),
            Self::Absent(name) => name.clone(),
            Self::Command(spec) => spec.name.to_ascii_lowercase().into(),
            Self::FirstArgument(spec, first) => [spec.name.to_ascii_lowercase().as_bytes(), first].join(&b'|'),
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct CommandRules {
    /// Whether a command that no rule matches is allowed, as after `+@all`.
    allows_others: bool,
    rules: Vec<(bool, Target)>,
}

impl CommandRules {
    pub(super) fn apply(&mut self, allows: bool, name: &[u8]) -> Applied {
        if name.eq_ignore_ascii_case(b"@all") {
            *self = Self { allows_others: allows, rules: Vec::new() };
        } else {
            let target = Target::parse(name, allows)?;
            self.rules.retain(|(_, earlier)| !target.overrides(earlier));
            self.rules.push((allows, target));
        }
        Ok(())
    }

    pub(super) fn allow_all(&self) -> bool {
        self.allows_others && self.rules.iter().all(|&(allows, _)| allows)
    }

    /// Returns whether these rules allow every command that `other` allows.
    pub(super) fn include(&self, other: &Self) -> bool {
        let firsts = || {
            self.rules.iter().chain(&other.rules).filter_map(|(_, target)| match target {
                Target::FirstArgument(_, first) => Some(&first[..]),
                _ => None,
            })
        };
        crate::command::table::all().all(|spec| {
            let subcommands = spec.subcommands.iter().map(|it| it.name.as_bytes());
            [&b""[..]].into_iter().chain(subcommands).chain(firsts()).all(|first| {
                let (subcommand, args) = (find_subcommand(spec, first), [spec.name.as_bytes(), first]);
                self.allow(spec, subcommand, &args) || !other.allow(spec, subcommand, &args)
            })
        })
    }

    pub(super) fn allow(&self, spec: &CommandSpec, subcommand: Option<&Subcommand>, args: &[&[u8]]) -> bool {
        let last = self.rules.iter().rfind(|(_, target)| match target {
            Target::Category(category) => category.contains(spec, subcommand),
            Target::Absent(_) => false,
            Target::Command(named) => named.name == spec.name,
            Target::FirstArgument(named, first) => {
                named.name == spec.name && args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(first))
            }
        });
        last.map_or(self.allows_others, |&(allows, _)| allows)
    }

    pub(super) fn text(&self) -> Vec<u8> {
        let signed = |allows: bool, name: &[u8]| [if allows { b"+" } else { b"-" }, name].concat();
        let rules = self.rules.iter().map(|(allows, target)| signed(*allows, &target.text()));
        join(std::iter::once(signed(self.allows_others, b"@all")).chain(rules))
    }
}
