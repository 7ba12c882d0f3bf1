//! Configuration files in Redis's format: their [`syntax`], the meaning of each line, `include`, and `CONFIG REWRITE`.

mod directives;
mod include;
mod rewrite;
pub mod syntax;

pub(super) use directives::Progress;
pub(crate) use directives::Rename;
pub(super) use include::TEXT_MAX_BYTES;

use super::table::Setting;

pub(super) const SAVE_POINTS: &str = "3600 1 300 100 60 10000";

/// The defaults that replace kvorum's for a file in Redis's format. `dir` then defaults to the working directory.
pub(super) const DEFAULTS: [(Setting, &str); 3] =
    [(Setting::Appendonly, "no"), (Setting::Save, SAVE_POINTS), (Setting::Bind, "* -::*")];
