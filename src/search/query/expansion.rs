//! Expands a query word or tag to the matching terms of a field.

use roaring::RoaringBitmap;

use super::syntax::Term;
use crate::search::budget::Budget;
use crate::search::error::{Result, invalid};
use crate::search::index::terms::{GAP, Terms};
use crate::search::text::{Language, first_char, stem};
use crate::types::glob;

/// With up to this many candidate documents, scanning their terms may be faster than scanning all terms of the field.
const CANDIDATES_MAX: u64 = 256;
/// The maximum length of a pattern or fuzzy word. One comparison can cost this length times the term's length.
const PATTERN_MAX_BYTES: usize = 1024;

/// Receives the name under which a term is scored, and the term's number. Terms from `with_stem` are named `+<stem>`.
pub(super) type Found<'f> = dyn FnMut(&[u8], u32) -> Result<()> + 'f;

/// A field's terms, and optionally the candidate documents. Terms that occur in no candidate may be skipped.
type Vocabulary<'v> = (&'v Terms, Option<&'v RoaringBitmap>);

impl Term {
    /// Calls `found` for each matching term, once per name. `language` is `None` for a field without stemming.
    pub(super) fn expand(
        &self,
        vocabulary @ (terms, _): Vocabulary<'_>,
        language: Option<Language>,
        budget: &Budget,
        found: &mut Found<'_>,
    ) -> Result<()> {
        budget.spend(1)?;
        let mut exact = |word: &[u8]| terms.find(word).map_or(Ok(()), |term| found(word, term));
        match (self, language) {
            (Self::Exact(word), _) | (Self::Stemmed(word), None) => exact(word),
            (Self::Stemmed(word), Some(language)) => {
                let stem = stem(word, language);
                [Some(word), stem.as_ref()].into_iter().flatten().try_for_each(|word| exact(word))?;
                let name = [b"+", &stem.as_ref().unwrap_or(word)[..]].concat();
                terms.with_stem(&name[1..]).try_for_each(|term| found(&name, term))
            }
            (Self::Pattern(text) | Self::Fuzzy(text, _), _) if text.len() > PATTERN_MAX_BYTES => {
                invalid(format!("a pattern or a fuzzy word is limited to {PATTERN_MAX_BYTES} bytes"))
            }
            (Self::Pattern(text), _) => {
                let pattern = glob::Pattern::new(text, false);
                let counts_characters = text.contains(&b'?');
                let matches = |term: &[u8]| {
                    if counts_characters && !term.is_ascii() {
                        matches_characters(text, term)
                    } else {
                        pattern.matches(term)
                    }
                };
                scan(vocabulary, &glob::literal_prefix(text), &matches, budget, found)
            }
            (Self::Fuzzy(word, distance), _) => {
                let word = String::from_utf8_lossy(word);
                let length = word.chars().count();
                let is_near = |term: &[u8]| {
                    let term = String::from_utf8_lossy(term);
                    term.chars().count().abs_diff(length) <= *distance && strsim::levenshtein(&term, &word) <= *distance
                };
                scan(vocabulary, b"", &is_near, budget, found)
            }
        }
    }
}

fn scan(
    (terms, candidates): Vocabulary<'_>,
    prefix: &[u8],
    matches: &dyn Fn(&[u8]) -> bool,
    budget: &Budget,
    found: &mut Found<'_>,
) -> Result<()> {
    let test = |term| {
        let text = terms.text(term);
        budget.spend(text.len())?;
        if !text.is_empty() && matches(text) { found(text, term) } else { Ok(()) }
    };
    let Some(few) = candidates.filter(|all| all.len() <= CANDIDATES_MAX) else {
        return terms.with_prefix(prefix).try_for_each(test);
    };
    let lists = few.iter().map(|document| terms.of_documents.get(document));
    if terms.with_prefix(prefix).nth(lists.clone().map(<[u32]>::len).sum()).is_none() {
        return terms.with_prefix(prefix).try_for_each(test);
    }
    RoaringBitmap::from_iter(lists.flatten().filter(|&&term| term != GAP)).into_iter().try_for_each(test)
}

/// Matches a glob in which `?` matches a character rather than a byte.
fn matches_characters(mut glob: &[u8], mut text: &[u8]) -> bool {
    fn behind_first(text: &[u8]) -> &[u8] {
        &text[first_char(text).map_or(1, char::len_utf8)..]
    }
    // The backtracking point: the glob after the last `*`, and the text that this `*` has not consumed.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        (glob, text) = match (glob, text, retry) {
            ([], [], _) => return true,
            ([b'*', rest @ ..], ..) => *retry.insert((rest, text)),
            ([b'?', rest @ ..], [_, ..], _) => (rest, behind_first(text)),
            ([b'\\', byte, rest @ ..], [first, others @ ..], _) if byte == first => (rest, others),
            ([byte, rest @ ..], [first, others @ ..], _) if byte == first && *byte != b'\\' => (rest, others),
            (.., Some((rest, left @ [_, ..]))) => *retry.insert((rest, behind_first(left))),
            _ => return false,
        };
    }
}
