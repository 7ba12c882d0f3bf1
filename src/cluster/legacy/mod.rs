//! What a cluster needs only because an earlier release wrote its metadata.

pub(super) mod encodings;
pub(crate) mod settings;
