//! Configuration files in Redis's format: their [`syntax`], what each line means, `include`, and `CONFIG REWRITE`.

mod directives;
mod include;
mod rewrite;
pub mod syntax;

pub(super) use directives::Progress;
pub use directives::Rename;
pub(super) use include::read_bounded;

use super::table::Setting;

/// What Redis does where its file is silent and kvorum's own default differs. The default of `dir` is the working directory.
pub(super) const DEFAULTS: [(Setting, &str); 3] =
    [(Setting::Appendonly, "no"), (Setting::Save, "3600 1 300 100 60 10000"), (Setting::Bind, "* -::*")];
