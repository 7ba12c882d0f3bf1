//! Keyspace rules, which assign keys to engines.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use super::placement::Position;
use super::{ScanCursor, StorageError, StorageResult};
use crate::codec::{Reader, push_sized, push_varint};
use crate::ordered::{ColdSort, IntoTree};
use crate::types::eviction::{KeyspaceLimit, MeteredKeyspace};
use crate::types::prefixes::PrefixIndex;
use crate::types::{Db, ReadPolicy, SLOT_COUNT, Slot};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum EngineKind {
    /// In memory, fastest lookups.
    Hash = 0,
    /// RocksDB: larger than memory, write-heavy.
    Lsm = 1,
    /// LMDB: larger than memory, ordered by key.
    BTree = 2,
}

impl EngineKind {
    /// All kinds, indexed by discriminant.
    pub const ALL: [Self; 3] = [Self::Hash, Self::Lsm, Self::BTree];

    /// Returns the name used in settings and replies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Lsm => "lsm",
            Self::BTree => "btree",
        }
    }

    /// Returns the slot at which a scan of this engine resumes for `cursor`.
    pub(crate) fn slot_of_cursor(self, cursor: ScanCursor) -> Slot {
        let slot = match self {
            Self::Hash => cursor.0 & u64::from(SLOT_COUNT - 1),
            Self::Lsm | Self::BTree => cursor.0.saturating_sub(1) >> 32 & u64::from(SLOT_COUNT - 1),
        };
        Slot(slot as u16)
    }

    /// Returns the cursor that resumes a scan of a row engine at `position`.
    pub(crate) fn cursor_at_position(self, position: Position) -> ScanCursor {
        assert!(self != Self::Hash, "the hash engine is not in the order of positions");
        ScanCursor(position + 1)
    }

    /// Returns the cursor that resumes a scan of this engine at the start of `slot`.
    pub(crate) fn cursor_at(self, slot: Slot) -> ScanCursor {
        match self {
            Self::Hash => ScanCursor(u64::from(slot.0)),
            Self::Lsm | Self::BTree => ScanCursor((u64::from(slot.0) << 32) + 1),
        }
    }
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("'{0}' is not an engine; use hash, lsm or btree")]
pub struct UnknownEngine(String);

impl FromStr for EngineKind {
    type Err = UnknownEngine;

    fn from_str(name: &str) -> Result<Self, UnknownEngine> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.name().eq_ignore_ascii_case(name))
            .ok_or_else(|| UnknownEngine(name.to_owned()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceRule {
    /// Unique among the rules.
    pub name: String,
    pub db: Db,
    /// An empty prefix matches all keys of the database.
    pub prefix: Vec<u8>,
    pub engine: EngineKind,
    /// The read policy for these keys in a cluster. `None` uses the node's policy.
    pub read_policy: Option<ReadPolicy>,
    /// The keyspace's own `maxmemory` and `maxmemory-policy`.
    pub memory: KeyspaceLimit,
}

#[derive(Clone, Debug)]
pub struct KeyspaceRules {
    default: EngineKind,
    /// Sorted by prefix length, longest first.
    rules: Vec<KeyspaceRule>,
    index: PrefixIndex,
    /// The engine and database of each rule.
    named: BTreeSet<(EngineKind, Db)>,
    has_read_policies: bool,
}

impl KeyspaceRules {
    pub fn new(default: EngineKind, mut rules: Vec<KeyspaceRule>) -> Self {
        rules.cold_sort_by_key(|rule| std::cmp::Reverse(rule.prefix.len()));
        let index = PrefixIndex::new(rules.iter().map(|rule| (rule.db, rule.prefix.as_slice())));
        let named = rules.iter().map(|rule| (rule.engine, rule.db)).into_set();
        let has_read_policies = rules.iter().any(|rule| rule.read_policy.is_some());
        Self { default, rules, index, named, has_read_policies }
    }

    pub fn default_engine(&self) -> EngineKind {
        self.default
    }

    /// Returns the rule with the longest matching prefix.
    pub(crate) fn rule_for(&self, db: Db, key: &[u8]) -> Option<&KeyspaceRule> {
        self.index.longest(db, key).map(|position| &self.rules[position])
    }

    #[inline]
    pub(crate) fn has_read_policies(&self) -> bool {
        self.has_read_policies
    }

    /// Returns the keyspaces whose memory use is counted separately, longest prefix first: all in-memory keyspaces if
    /// any rule has a memory limit or policy, otherwise none.
    pub(crate) fn metered(&self) -> Vec<MeteredKeyspace> {
        let is_needed = self.rules.iter().any(|rule| rule.memory != KeyspaceLimit::default());
        let in_memory = self.rules.iter().filter(|rule| is_needed && rule.engine == EngineKind::Hash).cloned();
        let mut metered: Vec<_> = in_memory
            .map(|KeyspaceRule { name, db, prefix, memory, .. }| MeteredKeyspace { name, db, prefix, limit: memory })
            .collect();
        // Nodes identify keyspaces to each other by index, so the order must not depend on their configuration files.
        metered.cold_sort_by_key(|keyspace| {
            (std::cmp::Reverse(keyspace.prefix.len()), keyspace.db, keyspace.prefix.clone())
        });
        metered
    }

    #[inline]
    pub fn engine_for(&self, db: Db, key: &[u8]) -> EngineKind {
        if self.rules.is_empty() {
            return self.default;
        }
        self.rule_for(db, key).map_or(self.default, |rule| rule.engine)
    }

    /// Returns the rules, longest prefix first.
    pub fn rules(&self) -> &[KeyspaceRule] {
        &self.rules
    }

    /// Returns whether any rule or the default names the engine.
    pub(crate) fn uses(&self, engine: EngineKind) -> bool {
        self.default == engine || self.named.range((engine, Db(0))..).next().is_some_and(|first| first.0 == engine)
    }

    pub(crate) fn single_engine(&self) -> bool {
        EngineKind::ALL.into_iter().all(|engine| engine == self.default || !self.uses(engine))
    }

    pub(crate) fn engines_of(&self, db: Db) -> impl Iterator<Item = EngineKind> + '_ {
        EngineKind::ALL.into_iter().filter(move |&engine| self.can_hold(db, engine))
    }

    pub(crate) fn can_hold(&self, db: Db, engine: EngineKind) -> bool {
        self.named.contains(&(engine, db)) || (engine == self.default && self.rule_for(db, b"").is_none())
    }

    /// Returns whether both rule lists have the same default engine, and assign the same prefixes to the same engines.
    /// Names, read policies and memory limits are ignored.
    pub(crate) fn places_as(&self, other: &Self) -> bool {
        let places = |rules: &Self| {
            let mut places: Vec<_> =
                rules.rules.iter().map(|rule| (rule.db, rule.prefix.clone(), rule.engine)).collect();
            places.cold_sort();
            places
        };
        self.default == other.default && places(self) == places(other)
    }

    /// Appends the rule list in the format described in [`placement`](super::placement).
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.default as u8);
        push_varint(out, self.rules.len() as u64);
        for rule in &self.rules {
            out.extend_from_slice(&rule.db.0.to_le_bytes());
            out.push(rule.engine as u8);
            push_sized(out, rule.name.as_bytes());
            push_sized(out, &rule.prefix);
        }
    }

    pub fn decode(bytes: &[u8]) -> StorageResult<Self> {
        Self::read(&mut Reader::new(bytes, "list of keyspaces"))
    }

    /// Decodes a rule list. Read policies and memory limits are local to each node, so they are not encoded.
    pub(crate) fn read(reader: &mut Reader<'_>) -> StorageResult<Self> {
        let engine = |number: u8| {
            let unknown = || StorageError::Corrupt { what: "list of keyspaces", detail: format!("engine {number}") };
            EngineKind::ALL.get(usize::from(number)).copied().ok_or_else(unknown)
        };
        let default = engine(reader.u8()?)?;
        let count = reader.varint()?;
        let mut rules = Vec::new();
        for _ in 0..count {
            let db = Db(reader.u16()?);
            let engine = engine(reader.u8()?)?;
            let name = String::from_utf8_lossy(reader.sized()?).into_owned();
            rules.push(KeyspaceRule {
                name,
                db,
                prefix: reader.sized()?.to_vec(),
                engine,
                read_policy: None,
                memory: Default::default(),
            });
        }
        Ok(Self::new(default, rules))
    }
}
