//! The errors that prevent a shard from opening, and their remedies.

use std::error::Error;
use std::io;

use crate::raft::GroupError;
use crate::shard::Shard;
use crate::storage::StorageError;
use crate::types::is_damage;

#[derive(Debug, thiserror::Error)]
pub enum ShardError {
    #[error("cannot open the store: {0}")]
    Storage(#[from] StorageError),
    #[error("cannot open the raft group: {0}")]
    Group(#[from] GroupError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// The replica's files are corrupt, missing or inconsistent, so it must be rebuilt from another replica.
    Rebuild,
    /// Any other error, such as lack of memory, disk space or file descriptors, or data from a newer version.
    TryAgain,
}

impl ShardError {
    pub(crate) fn remedy(&self) -> Remedy {
        let is_damage = match self {
            ShardError::Storage(error) => error.is_damage(),
            ShardError::Group(GroupError::Machine { source, .. }) => is_damage_of_machine(source),
            ShardError::Group(error) => error.is_damage(),
        };
        if is_damage { Remedy::Rebuild } else { Remedy::TryAgain }
    }
}

impl Remedy {
    /// For a shard that has stopped on its own. Call only after it is closed: the cause is recorded after the stop.
    pub(crate) fn of(shard: &Shard) -> Self {
        let is_damage = shard.group().machine_failure(is_damage_of_machine);
        // A panic inside raft leaves no error, and a rebuild may remove its cause.
        if is_damage.unwrap_or_else(|| !shard.lifecycle.is_stop_transient()) { Self::Rebuild } else { Self::TryAgain }
    }
}

/// Returns whether a state machine error indicates corruption, looking through nested `io::Error`s.
fn is_damage_of_machine(error: &io::Error) -> bool {
    let Some(inner) = error.get_ref() else { return is_damage(error) };
    let mut next: Option<&(dyn Error + 'static)> = Some(inner);
    while let Some(error) = next {
        if let Some(error) = error.downcast_ref::<StorageError>() {
            return error.is_damage();
        }
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return is_damage_of_machine(error);
        }
        next = error.source();
    }
    is_damage(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(source: io::Error) -> Remedy {
        ShardError::Group(GroupError::Machine { group: 1, source }).remedy()
    }

    #[test]
    fn damage_is_found_below_the_errors_that_wrap_it() {
        let corrupt = || StorageError::Corrupt { what: "row engine", detail: "of another history".to_owned() };
        assert_eq!(ShardError::from(corrupt()).remedy(), Remedy::Rebuild);
        assert_eq!(machine(io::Error::other(corrupt())), Remedy::Rebuild);
        assert_eq!(machine(io::Error::other(io::Error::other(corrupt()))), Remedy::Rebuild);
        assert_eq!(machine(io::Error::new(io::ErrorKind::InvalidData, "a checksum")), Remedy::Rebuild);
        let missing = GroupError::MissingSnapshot { dir: "shard-1".into(), purged: 7 };
        assert_eq!(ShardError::from(missing).remedy(), Remedy::Rebuild);
    }

    #[test]
    fn what_passes_never_costs_the_data() {
        for code in [12, 23, 24, 28, 122] {
            let error = || io::Error::from_raw_os_error(code);
            assert_eq!(ShardError::from(StorageError::Io(error())).remedy(), Remedy::TryAgain);
            assert_eq!(machine(io::Error::other(StorageError::Io(error()))), Remedy::TryAgain);
            assert_eq!(machine(io::Error::other(StorageError::BTree(heed::Error::Io(error())))), Remedy::TryAgain);
            assert_eq!(machine(error()), Remedy::TryAgain);
            let error = GroupError::Io { path: "shard-1".into(), source: error() };
            assert_eq!(ShardError::from(error).remedy(), Remedy::TryAgain);
        }
        let newer = || StorageError::TooNew { what: "log entry", detail: "command SOON".to_owned() };
        assert_eq!(ShardError::from(newer()).remedy(), Remedy::TryAgain);
        assert_eq!(machine(io::Error::other(newer())), Remedy::TryAgain);
        use heed::MdbError;
        for error in [MdbError::MapFull, MdbError::Panic, MdbError::VersionMismatch, MdbError::Incompatible] {
            let error = StorageError::BTree(heed::Error::Mdb(error));
            assert_eq!(ShardError::from(error).remedy(), Remedy::TryAgain);
        }
    }
}
