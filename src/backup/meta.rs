//! The content of a `meta` object: everything that a restore needs besides the keys.

use std::io;

use super::objects::ChainId;
use crate::codec::{self, Decode, Encode};
use crate::types::UnixMs;

/// The users, functions, scripts and settings at a mark. This encoding is stored in archives, so a change needs a new
/// format version.
///
/// The only secrets in it are the users' password hashes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Meta {
    /// The users, as an ACL file.
    pub(crate) users: Vec<u8>,
    /// The code of each function library.
    pub(crate) libraries: Vec<Vec<u8>>,
    /// The scripts loaded into a cluster by SCRIPT LOAD. A standalone server does not back up its scripts.
    pub(crate) scripts: Vec<Vec<u8>>,
    /// The names and values of the cluster-wide settings that differ from their defaults.
    pub(crate) settings: Vec<(String, String)>,
    /// The keyspaces, as `KeyspaceRules::encode` writes them.
    pub(crate) keyspaces: Vec<u8>,
    pub(crate) databases: u16,
}

/// Further data that follows [`Meta`] in its object. An archive of 0.5.0 lacks it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Details {
    /// All cluster-wide settings, plus the coordinator's own settings that affect what is stored and how safely.
    pub(crate) settings: Vec<(String, String)>,
    /// Each keyspace with its policies, as a TOML table.
    pub(crate) keyspaces: Vec<String>,
    /// How far the times of marks are ahead of the expiry clock, which follows a step of the wall clock only gradually.
    pub(crate) clock_step_ms: i64,
    /// The commands that define the search indexes and their aliases.
    pub(crate) indexes: Vec<Vec<Vec<u8>>>,
}

/// The last flush or swap before a mark. From feature level 9 on it follows [`Details`], so that a restore notices a
/// flush that has no labelled mark.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LastFlush {
    pub(crate) chain: Option<ChainId>,
    /// The time of the mark before the flush, or of the flush itself if it got no mark.
    pub(crate) time: UnixMs,
    pub(crate) command: String,
    pub(crate) user: String,
}

impl LastFlush {
    pub(super) fn in_meta(bytes: &[u8]) -> Option<Self> {
        codec::decode::<(Meta, Details, Self)>(bytes).ok().map(|(_, _, flush)| flush)
    }
}

impl Meta {
    pub(crate) fn to_bytes(&self, details: &Details, last_flush: Option<&LastFlush>) -> io::Result<Vec<u8>> {
        match last_flush {
            Some(flush) => codec::encode(&(self, details, flush)),
            None => codec::encode(&(self, details)),
        }
    }

    /// Decodes what [`to_bytes`](Self::to_bytes) wrote. The details are `None` in an object that lacks them.
    pub(crate) fn from_bytes(bytes: &[u8]) -> io::Result<(Self, Option<Details>)> {
        super::store::decode_extended(bytes)
    }
}
