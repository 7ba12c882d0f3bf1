//! The server's settings: one table that declares them, and one store that holds their values.
//!
//! [`SETTINGS`] declares every setting as data: its name, type, default, validation and help text. The flags of `kvorum
//! server`, CONFIG GET and SET, and `docs/reference/settings.md` all derive from it. `ignored.rs` adds the Redis and
//! Valkey settings that are accepted without effect. [`Settings`] holds the values. It is shared by all threads, and
//! cheap to read.
//!
//! In increasing precedence, a value comes from the table's defaults, the `--defaults` file, the configuration file,
//! stdin and the command line. `CONFIG SET` changes the settings that may change at run time, and `CONFIG REWRITE`
//! writes them back to the file.
//!
//! The configuration file is either TOML or in Redis's format. In TOML each setting is a key, and each `[[keyspace]]`
//! table assigns the keys of a database that have a prefix to an engine. `redis/` reads and rewrites Redis's format. A
//! file in that format also gets Redis's defaults. A command-line flag is treated as one more line in that format.
//!
//! # Invariants
//! - Every stored value has passed its row's validation. [`Kind::String`] accepts any text, so its readers check it.
//! - **[`Settings::set_many`] is all or nothing.** If it fails, every value is rolled back. Concurrent readers may
//!   briefly see the rejected values. If `CONFIG SET` then fails to replicate a change, the values stay stored.
//! - This module does not act on settings. The code that uses a setting reads it, or is notified by the caller of
//!   [`Settings::set_many`].
//! - `rename-command` is only stored here. **The new names are resolved where commands enter the server;** the log and
//!   the bus carry the declared names, except inside scripts.

mod bytes;
mod container;
pub(crate) mod descriptors;
mod error;
mod ignored;
mod keyspaces;
mod load;
mod loader;
mod page;
pub(crate) mod peers;
mod redis;
mod removed;
mod rewrite;
pub(crate) mod search_options;
mod spec;
mod special;
mod store;
mod suggest;
mod table;
mod toml;

pub use error::{LoadError, Place, RewriteError, SettingError};
pub(crate) use load::{Flag, Sources};
pub use page::settings_page;
pub(crate) use redis::Rename;
/// Public for the fuzz target.
pub use redis::syntax as redis_syntax;
pub(crate) use removed::is_removed;
pub(crate) use rewrite::{inherit_permissions, replace_file, replace_private_file};
pub(crate) use spec::SettingSpec;
pub use spec::{Group, Kind, When};
pub(crate) use special::{SavePoint, cluster_secret, minute_of_day};
pub use store::{Origin, Settings};
pub use table::{SETTINGS, Setting};
