//! Why a request is not allowed.

use crate::limits::ACL_LOG_TEXT_MAX_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The user is unknown or disabled, or the password is wrong.
    Auth,
    Command,
    Database,
    Key,
    /// The keys that the BY pattern of a SORT may name.
    SortBy,
    /// The keys that a GET pattern of a SORT may name.
    SortGet,
    Channel,
}

impl Reason {
    /// Returns the reason's name in ACL LOG.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Command => "command",
            Self::Database => "database",
            Self::Key | Self::SortBy | Self::SortGet => "key",
            Self::Channel => "channel",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub(crate) reason: Reason,
    /// The command, database, key or channel, truncated if it is long.
    pub(crate) object: Vec<u8>,
}

impl Denial {
    pub(crate) fn new(reason: Reason, object: &[u8]) -> Self {
        Self { reason, object: object[..object.len().min(ACL_LOG_TEXT_MAX_BYTES)].to_vec() }
    }

    /// Returns the error for the client, including its code.
    pub(crate) fn error(&self, user: &[u8]) -> String {
        let code = match self.reason {
            Reason::Auth => "WRONGPASS",
            Reason::SortBy | Reason::SortGet => "ERR",
            Reason::Command | Reason::Database | Reason::Key | Reason::Channel => "NOPERM",
        };
        format!("{code} {}", self.message(user))
    }

    /// Returns the error without its code.
    pub(crate) fn message(&self, user: &[u8]) -> String {
        match self.reason {
            Reason::Database => "No permissions to access database".to_owned(),
            Reason::Key => "No permissions to access a key".to_owned(),
            Reason::Channel => "No permissions to access a channel".to_owned(),
            Reason::Auth | Reason::Command | Reason::SortBy | Reason::SortGet => self.explanation(user),
        }
    }

    /// Returns the reply to ACL DRYRUN, which names the object.
    pub(crate) fn explanation(&self, user: &[u8]) -> String {
        let (user, object) = (String::from_utf8_lossy(user), String::from_utf8_lossy(&self.object));
        match self.reason {
            Reason::Auth => "invalid username-password pair or user is disabled.".to_owned(),
            Reason::Command => format!("User {user} has no permissions to run the '{object}' command"),
            Reason::Database => format!("User {user} has no permissions to access database {object}"),
            Reason::Key => format!("User {user} has no permissions to access the '{object}' key"),
            Reason::SortBy => "BY option of SORT denied due to insufficient ACL permissions.".to_owned(),
            Reason::SortGet => "GET option of SORT denied due to insufficient ACL permissions.".to_owned(),
            Reason::Channel => format!("User {user} has no permissions to access the '{object}' channel"),
        }
    }
}
