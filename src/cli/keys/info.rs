//! Parses replies to INFO.

use crate::types::Db;

/// The text of an INFO reply. Empty if the server rejected INFO.
#[derive(Default)]
pub(super) struct Info(pub(super) String);

/// The key counts of a database, including expired keys that the server has not deleted yet.
#[derive(Clone, Copy, Default)]
pub(super) struct Count {
    pub(super) keys: u64,
    pub(super) expiring: u64,
}

impl Info {
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// Returns the databases that have keys, or `None` if the reply has no keyspace section.
    pub(super) fn keyspace(&self) -> Option<Vec<(Db, Count)>> {
        let database = |line: &str| {
            let (db, counts) = line.strip_prefix("db")?.split_once(':')?;
            let count = |name: &str| counts.split(',').find_map(|it| it.strip_prefix(name)?.parse().ok());
            Some((Db(db.parse().ok()?), Count { keys: count("keys=")?, expiring: count("expires=").unwrap_or(0) }))
        };
        Some(self.0.split_once("# Keyspace")?.1.lines().filter_map(database).collect())
    }
}
