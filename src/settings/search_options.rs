//! The older names of the `search-*` settings, which FT.CONFIG and the arguments of `loadmodule` use.

use super::Setting;

pub(crate) const OPTIONS: [(&str, Setting); 6] = [
    ("DEFAULT_DIALECT", Setting::SearchDefaultDialect),
    ("MAXAGGREGATERESULTS", Setting::SearchMaxAggregateResults),
    ("MAXQUERYMEMORY", Setting::SearchMaxQueryMemory),
    ("MAXSEARCHRESULTS", Setting::SearchMaxSearchResults),
    ("MINPREFIX", Setting::SearchMinPrefix),
    ("TIMEOUT", Setting::SearchTimeout),
];

pub(crate) fn setting_of(name: &[u8]) -> Option<Setting> {
    OPTIONS.iter().find(|it| name.eq_ignore_ascii_case(it.0.as_bytes())).map(|it| it.1)
}

/// Returns whether an option asks for what kvorum always does: expand a prefix to all its terms, and fail on a timeout.
pub(crate) fn is_in_effect_anyway(name: &[u8], value: &[u8]) -> bool {
    match name.to_ascii_uppercase().as_slice() {
        b"MAXPREFIXEXPANSIONS" | b"MAXEXPANSIONS" => !value.is_empty() && value.iter().all(u8::is_ascii_digit),
        b"ON_TIMEOUT" => value.eq_ignore_ascii_case(b"FAIL"),
        _ => false,
    }
}
