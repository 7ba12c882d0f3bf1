//! "Did you mean" suggestions for mistyped names.

/// Returns the name in `known` with the smallest edit distance, if it is close enough.
pub(super) fn nearest<'n>(name: &str, known: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let allowed = (name.len() / 4).clamp(1, 3);
    known
        .map(|candidate| (strsim::osa_distance(&name, candidate), candidate))
        .filter(|&(distance, _)| distance <= allowed)
        .min_by_key(|&(distance, _)| distance)
        .map(|(_, candidate)| candidate)
}

/// Returns a suggestion to append to an error message, or an empty string.
pub(super) fn hint<'n>(name: &str, known: impl Iterator<Item = &'n str>) -> String {
    nearest(name, known).map(|candidate| format!("; did you mean '{candidate}'?")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_what_is_near() {
        let known = ["port", "maxmemory", "maxmemory-policy", "maxclients"];
        assert_eq!(nearest("prot", known.into_iter()), Some("port"));
        assert_eq!(nearest("max_memory_policy", known.into_iter()), Some("maxmemory-policy"));
        assert_eq!(nearest("elephants", known.into_iter()), None);
        assert_eq!(hint("Maxclient", known.into_iter()), "; did you mean 'maxclients'?");
    }
}
