//! The `[[keyspace]]` tables of the configuration file.

use std::ops::Range;

use toml_edit::{Item, Table};

use super::table::Setting;
use super::{bytes, suggest};
use crate::storage::{EngineKind, KeyspaceRule, KeyspaceRules};
use crate::types::eviction::{KeyspaceLimit, Policy};
use crate::types::{Db, ReadPolicy};

const NAME_MAX_BYTES: usize = 64;

const KEYS: [&str; 7] = ["name", "database", "prefix", "engine", "read-policy", "maxmemory", "maxmemory-policy"];

#[derive(Debug)]
pub(super) struct Problem {
    pub(super) message: String,
    pub(super) span: Option<Range<usize>>,
}

impl KeyspaceRules {
    pub(crate) fn tables(&self) -> Vec<String> {
        self.rules().iter().map(table).collect()
    }
}

fn table(rule: &KeyspaceRule) -> String {
    // A JSON string is also a valid single-line TOML string, unless it contains DEL (0x7f).
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let policy = Policy::NAMED.into_iter().find(|(_, policy)| Some(*policy) == rule.memory.policy);
    let values = [
        Some(quoted(&rule.name)),
        Some(rule.db.0.to_string()),
        Some(quoted(&String::from_utf8_lossy(&rule.prefix))),
        Some(quoted(rule.engine.name())),
        rule.read_policy.map(|policy| quoted(policy.name())),
        (rule.memory.max_bytes > 0).then(|| rule.memory.max_bytes.to_string()),
        policy.map(|(name, _)| quoted(name)),
    ];
    let lines = KEYS.iter().zip(values).filter_map(|(key, value)| Some(format!("{key} = {}\n", value?)));
    std::iter::once("[[keyspace]]\n".to_owned()).chain(lines).collect()
}

/// Parses one table. `databases` is the number of databases, and `known` are the keyspaces parsed so far.
pub(super) fn parse(table: &Table, databases: i64, known: &[KeyspaceRule]) -> Result<KeyspaceRule, Problem> {
    let problem = |message: String, item: Option<&Item>| {
        let span = item.and_then(Item::span).or_else(|| table.span());
        Problem { message, span }
    };
    for (key, item) in table {
        if !KEYS.contains(&key) {
            let hint = match Setting::named(key) {
                Some(_) => "; server settings must come before the first [[keyspace]]".to_owned(),
                None => suggest::hint(key, KEYS.into_iter()),
            };
            return Err(problem(format!("unknown keyspace option '{key}'{hint}"), Some(item)));
        }
    }
    let text = |key: &str| match table.get(key) {
        None => Ok(None),
        Some(item) => match item.as_str() {
            Some(text) => Ok(Some(text)),
            None => Err(problem(format!("the keyspace's {key} must be a string"), Some(item))),
        },
    };

    let name = text("name")?.ok_or_else(|| problem("the keyspace has no name".to_owned(), None))?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.is_empty() || name.len() > NAME_MAX_BYTES || !name.bytes().all(plain) {
        let message = format!(
            "the keyspace's name cannot be '{name}': expected 1 to {NAME_MAX_BYTES} letters, digits, dots, - and _"
        );
        return Err(problem(message, table.get("name")));
    }

    let database = match table.get("database") {
        None => 0,
        Some(item) => item
            .as_integer()
            .filter(|database| (0..databases).contains(database))
            .and_then(|database| u16::try_from(database).ok())
            .ok_or_else(|| {
                let message = format!(
                    "keyspace '{name}': database cannot be {}: expected an integer from 0 to {} (see databases)",
                    item.to_string().trim(),
                    databases - 1
                );
                problem(message, Some(item))
            })?,
    };

    let engine = text("engine")?
        .ok_or_else(|| problem(format!("keyspace '{name}' has no engine: expected one of hash, lsm, btree"), None))?;
    let engine: EngineKind =
        engine.parse().map_err(|error| problem(format!("keyspace '{name}': {error}"), table.get("engine")))?;

    let read_policy = match text("read-policy")? {
        None => None,
        Some(text) => Some(ReadPolicy::from_name(text).ok_or_else(|| {
            let names = ReadPolicy::ALL.map(ReadPolicy::name).join(", ");
            let message = format!("keyspace '{name}': read-policy cannot be '{text}': expected one of {names}");
            problem(message, table.get("read-policy"))
        })?),
    };

    let mut memory = KeyspaceLimit::default();
    if let Some(item) = table.get("maxmemory") {
        let number = item.as_integer().or_else(|| bytes::parse(item.as_str()?));
        memory.max_bytes = number.and_then(|number| u64::try_from(number).ok()).ok_or_else(|| {
            problem(format!("keyspace '{name}': maxmemory must be a size, such as \"64mb\""), Some(item))
        })?;
    }
    if let Some(text) = text("maxmemory-policy")? {
        memory.policy = Some(Policy::from_name(text).ok_or_else(|| {
            let names = Policy::NAMED.map(|(name, _)| name).join(", ");
            let message = format!("keyspace '{name}': maxmemory-policy cannot be '{text}': expected one of {names}");
            problem(message, table.get("maxmemory-policy"))
        })?);
    }
    if engine != EngineKind::Hash && memory != KeyspaceLimit::default() {
        let message = format!("keyspace '{name}': maxmemory and maxmemory-policy require the hash engine");
        return Err(problem(message, table.get("engine")));
    }

    let prefix = text("prefix")?.unwrap_or_default();
    let rule = KeyspaceRule {
        name: name.to_owned(),
        db: Db(database),
        prefix: prefix.as_bytes().to_vec(),
        engine,
        read_policy,
        memory,
    };
    if known.iter().any(|other| other.name == rule.name) {
        return Err(problem(format!("there are two keyspaces named '{name}'"), table.get("name")));
    }
    if let Some(other) = known.iter().find(|other| other.db == rule.db && other.prefix == rule.prefix) {
        let message =
            format!("keyspaces '{}' and '{name}' both have the prefix '{prefix}' in database {database}", other.name);
        return Err(problem(message, table.get("prefix")));
    }
    Ok(rule)
}
