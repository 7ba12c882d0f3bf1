//! Converts JSON edits into commands for Redis replicas, in forms that Redis and Valkey both execute as kvorum does.

use crate::command::effects::Effects;
use crate::command::{CommandSpec, WriteContext};
use crate::storage::StorageResult;
use crate::types::json::path::{Budget, Path};
use crate::types::json::{Document, Style};
use crate::types::number::parse_i64;

/// Adds the effect of a write to a single path inside a document. Returns false for any other write.
pub(super) fn push_edit(
    effects: &mut Effects,
    context: &WriteContext<'_>,
    spec: &CommandSpec,
    args: &[&[u8]],
) -> StorageResult<bool> {
    let &[_, key, path, ref operands @ ..] = args else { return Ok(false) };
    if !spec.is_json() || spec.name == "JSON.MSET" || !is_plain(path) || context.meta(key)?.is_none() {
        return Ok(false);
    }
    // Arithmetic is excluded, because Redis rounds results in arrays that it stores with a narrower number type.
    let is_common = match (spec.name, operands) {
        ("JSON.DEL" | "JSON.FORGET" | "JSON.TOGGLE" | "JSON.ARRPOP", [])
        | ("JSON.SET", [_] | [_, _])
        | ("JSON.ARRAPPEND" | "JSON.ARRINSERT", _) => true,
        ("JSON.DEL" | "JSON.FORGET", _) => return Ok(false),
        ("JSON.ARRPOP", [index]) => parse_i64(index).is_some(),
        ("JSON.STRAPPEND", [suffix]) => memchr::memmem::find(suffix, br"\u0000").is_none(),
        _ => false,
    };
    if is_common {
        effects.push(context.db, args);
        return Ok(true);
    }
    let text = context.extension::<Document>(key)?.and_then(|document| text_at(&document, path));
    Ok(text.map(|text| effects.push(context.db, &[b"JSON.SET", key, path, &text])).is_some())
}

fn text_at(document: &Document, path: &[u8]) -> Option<Vec<u8>> {
    let matches = Path::parse(path).ok()?.select(document.root(), &mut Budget::new()).ok()?;
    Style { is_exact: true, ..Style::default() }.print(matches.first()?, usize::MAX).ok()
}

/// Returns whether a path selects an element below the root, using only simple names and non-negative indexes.
fn is_plain(path: &[u8]) -> bool {
    let steps = if let [b'$', b'.' | b'[', ..] = path { &path[1..] } else { path };
    steps.first().is_some_and(|first| !b"\"'-".contains(first))
        && steps.iter().any(u8::is_ascii_alphanumeric)
        && steps.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_-.[]\"'".contains(byte))
        && !steps.windows(2).any(|pair| matches!(pair, [b'.', b'.' | b'[' | b'0'..=b'9'] | [b'[', b'-']))
}

#[cfg(test)]
mod tests {
    use super::is_plain;

    #[test]
    fn plain_paths_name_one_place_in_every_dialect() {
        for path in ["$.a[0].b", ".a", "a", "$.hit-count", "$[\"n\"]", "$['a']['b']"] {
            assert!(is_plain(path.as_bytes()), "{path}");
        }
        for path in ["$", ".", "$a", "$..a", "$.*", "$.a[-1]", "$[0,1]", "$[0:1]", "$[\" a\"]", "\"text\""] {
            assert!(!is_plain(path.as_bytes()), "{path}");
        }
    }
}
