//! The keyspace rules in the metadata.
//!
//! | name | value |
//! |---|---|
//! | `keyspace/default`, `keyspace/dbN/PREFIX` | an engine's name; together, the *first list*, a new shard's rules |
//! | `keyspaces` | the list that shards should apply, encoded as in `storage::placement`; defaults to the first list |
//!
//! The first list is written once and never changes. Later changes are part of each shard's own state, so a reopened
//! shard reaches the current list by replaying its log.

use std::io;

use super::records::Map;
use crate::storage::{EngineKind, KeyspaceRule, KeyspaceRules};
use crate::types::Db;

const FIRST: &str = "keyspace/";
const DEFAULT: &str = "default";
const WANTED: &str = "keyspaces";

pub(crate) fn first_values(rules: &KeyspaceRules) -> Vec<(String, Vec<u8>)> {
    let value = |name: &str, engine: EngineKind| (format!("{FIRST}{name}"), engine.name().as_bytes().to_vec());
    let named = rules.rules().iter().map(|rule| {
        // The conversion loses nothing, because prefixes come from a configuration file, which is text.
        value(&format!("db{}/{}", rule.db.0, String::from_utf8_lossy(&rule.prefix)), rule.engine)
    });
    std::iter::once(value(DEFAULT, rules.default_engine())).chain(named).collect()
}

pub(crate) fn wanted_value(rules: &KeyspaceRules) -> (String, Vec<u8>) {
    let mut list = Vec::new();
    rules.encode(&mut list);
    (WANTED.to_owned(), list)
}

/// Returns the list with which shards start, or `None` if none is stored yet.
pub(crate) fn first_list(map: &Map) -> io::Result<Option<KeyspaceRules>> {
    let (mut default, mut rules) = (None, Vec::new());
    for (name, engine) in map.range(FIRST.to_owned()..).take_while(|(name, _)| name.starts_with(FIRST)) {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, format!("damaged metadata value {name}"));
        let engine: EngineKind = String::from_utf8_lossy(engine).parse().map_err(|_| damaged())?;
        let name = &name[FIRST.len()..];
        if name == DEFAULT {
            default = Some(engine);
            continue;
        }
        let (db, prefix) = name.strip_prefix("db").and_then(|name| name.split_once('/')).ok_or_else(damaged)?;
        let (db, prefix) = (Db(db.parse().map_err(|_| damaged())?), prefix.as_bytes().to_vec());
        rules.push(KeyspaceRule {
            name: name.to_owned(),
            db,
            prefix,
            engine,
            read_policy: None,
            memory: Default::default(),
        });
    }
    Ok(default.map(|default| KeyspaceRules::new(default, rules)))
}

/// Returns the list that shards should apply, or `None` if none is stored yet.
pub(crate) fn wanted_list(map: &Map) -> io::Result<Option<KeyspaceRules>> {
    match map.get(WANTED) {
        Some(list) => KeyspaceRules::decode(list).map(Some).map_err(io::Error::other),
        None => first_list(map),
    }
}

/// Returns whether the initial keyspace rules are stored.
pub(crate) fn is_noted(map: &Map) -> bool {
    map.contains_key(&format!("{FIRST}{DEFAULT}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_come_back_from_their_values() {
        let rule = |db, prefix: &str, engine| KeyspaceRule {
            name: "any".to_owned(),
            db: Db(db),
            prefix: prefix.as_bytes().to_vec(),
            engine,
            read_policy: None,
            memory: Default::default(),
        };
        let first = KeyspaceRules::new(
            EngineKind::BTree,
            vec![rule(0, "a/b:", EngineKind::Lsm), rule(12, "", EngineKind::Hash), rule(3, "größe", EngineKind::Hash)],
        );
        let mut map: Map = first_values(&first).into_iter().collect();
        assert!(is_noted(&map) && !is_noted(&Map::new()));
        assert!(first_list(&map).unwrap().unwrap().places_as(&first));
        assert!(wanted_list(&map).unwrap().unwrap().places_as(&first));
        let other = KeyspaceRules::new(EngineKind::Hash, vec![]);
        map.extend([wanted_value(&other)]);
        assert!(first_list(&map).unwrap().unwrap().places_as(&first));
        assert!(wanted_list(&map).unwrap().unwrap().places_as(&other));
        assert!(first_list(&Map::new()).unwrap().is_none());
    }
}
