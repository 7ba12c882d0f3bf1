//! All settings of the server: one table, one store.
//!
//! [`SETTINGS`] declares every setting as data. [`Settings`] holds the values; it is shared by all
//! threads and cheap to read. Values come, each stronger than the one before, from the table's
//! defaults, the configuration file, and the command line; `CONFIG SET` changes those that may
//! change at run time and `CONFIG REWRITE` writes them back to the file.
//!
//! The configuration file has Redis's format (`redis/`), which brings Redis's defaults, or is TOML. There a setting is a key, and
//! each `[[keyspace]]` table binds the keys of a database that start with a prefix to an engine.
//!
//! # Invariants
//! - A value in the store has passed its row's check; readers never parse what a user wrote.
//! - A change is all or nothing: a `CONFIG SET` that fails has changed nothing, not even for a
//!   moment that a `CONFIG GET` could see as final.
//! - What the settings *do* is not here: the code that uses a setting reads it, or is told by the
//!   caller of [`Settings::set_many`].

mod bytes;
mod container;
pub mod descriptors;
mod error;
mod ignored;
mod keyspaces;
mod load;
mod loader;
mod page;
pub mod peers;
mod redis;
mod rewrite;
mod spec;
mod special;
mod store;
mod suggest;
mod table;
mod toml;

pub use error::{LoadError, Place, RewriteError, SettingError};
pub use load::{Flag, Sources};
pub use page::settings_page;
pub use redis::{Rename, syntax as redis_syntax};
pub use rewrite::{inherit_permissions, replace_file};
pub use spec::{Canonical, Group, Kind, SettingSpec, When};
pub use special::{BindAddress, OutputBufferLimit, OutputBufferLimits, SavePoint, cluster_secret, minute_of_day};
pub use store::{Origin, Settings};
pub use table::{SETTINGS, Setting};
