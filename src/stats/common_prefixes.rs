//! Suggests `hash-tag-prefixes` from a sample of the requests that span slots.

use std::collections::BTreeMap;

/// All counts are halved at this number of samples, so old traffic fades.
const SAMPLES_MAX: u32 = 512;
/// A suggestion needs at least this many samples, and a tenth of all.
const SAMPLES_MIN: u32 = 16;
const NAME_MAX_BYTES: usize = 24;

/// For each first key segment, counts the requests whose keys all share it, and those that share the second too.
#[derive(Default)]
pub(crate) struct CommonPrefixes {
    counts: BTreeMap<String, (u32, u32)>,
    samples: u32,
}

fn segment(key: &[u8], position: usize) -> Option<&[u8]> {
    key.split_inclusive(|&byte| byte == b':').nth(position)?.strip_suffix(b":")
}

/// Readers of the status may not be allowed to see keys, so only plain words are shown, not IDs or addresses.
fn is_word(name: &[u8]) -> bool {
    name.len() <= NAME_MAX_BYTES && name.iter().all(|byte| byte.is_ascii_alphabetic() || b"-_".contains(byte))
}

impl CommonPrefixes {
    pub(crate) fn note(&mut self, keys: &[&[u8]]) {
        let common = |at| segment(keys.first()?, at).filter(|it| keys.iter().all(|key| segment(key, at) == Some(it)));
        // Skip requests with a `{` in a key, because a key's own hash tag takes precedence over any prefix rule.
        if let Some(name) = common(0).filter(|name| is_word(name) && !keys.iter().any(|key| key.contains(&b'{'))) {
            let (all, deep) = self.counts.entry(String::from_utf8_lossy(name).into_owned()).or_default();
            (*all, *deep) = (*all + 1, *deep + u32::from(common(1).is_some()));
        }
        self.samples += 1;
        if self.samples >= SAMPLES_MAX {
            self.samples /= 2;
            self.counts.retain(|_, (all, deep)| {
                (*all, *deep) = (*all / 2, *deep / 2);
                *all > 0
            });
        }
    }

    /// Returns the rules that would keep many of the requests in one slot, in the setting's syntax.
    pub(crate) fn suggestion(&self) -> String {
        let frequent = self.counts.iter().filter(|(_, (all, _))| *all >= SAMPLES_MIN.max(self.samples / 10));
        let rules =
            frequent.map(|(name, (all, deep))| format!("{name}:{}", if deep * 10 >= all * 9 { "*:" } else { "" }));
        rules.collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_prefixes_are_suggested_until_they_fade() {
        let mut seen = CommonPrefixes::default();
        for keys in
            ["bull:a:wait bull:a:1", "rq:job:1 rq:queue", "a:1 b:1", "me@host:1 me@host:2", "t:{1} t:{2}"].repeat(20)
        {
            seen.note(&Vec::from_iter(keys.split(' ').map(str::as_bytes)));
        }
        seen.note(&[b"rare:1", b"rare:2"]);
        assert_eq!(seen.suggestion(), "bull:*: rq:");
        (0..4 * SAMPLES_MAX).for_each(|_| seen.note(&[b"a", b"b"]));
        assert!(seen.counts.is_empty());
    }
}
