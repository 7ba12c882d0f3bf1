//! Finds the terms of a field that a word or a tag of a query stands for.

use super::syntax::Term;
use crate::search::budget::Budget;
use crate::search::error::{Result, invalid};
use crate::search::index::terms::Terms;
use crate::search::text::{Language, stem};
use crate::types::glob;

const EXPANSIONS_MAX: usize = 10_000;
/// Of a pattern or a fuzzy word. One comparison can take the product of this and a term's length.
const PATTERN_MAX_BYTES: usize = 1024;

/// Gets a term, and the name under which it is scored. All terms with one stem share a name.
pub(super) type Found<'f> = dyn FnMut(&[u8], u32) -> Result<()> + 'f;

impl Term {
    /// `language` is `None` for a field without stems.
    pub(super) fn expand(
        &self,
        terms: &Terms,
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
                scan(terms, &glob::literal_prefix(text), &|term| pattern.matches(term), budget, found)
            }
            (Self::Fuzzy(word, distance), _) => {
                let word = String::from_utf8_lossy(word);
                let length = word.chars().count();
                let is_near = |term: &[u8]| {
                    let term = String::from_utf8_lossy(term);
                    term.chars().count().abs_diff(length) <= *distance && strsim::levenshtein(&term, &word) <= *distance
                };
                scan(terms, b"", &is_near, budget, found)
            }
        }
    }
}

fn scan(
    terms: &Terms,
    prefix: &[u8],
    matches: &dyn Fn(&[u8]) -> bool,
    budget: &Budget,
    found: &mut Found<'_>,
) -> Result<()> {
    let mut count = 0;
    for (text, term) in terms.with_prefix(prefix) {
        budget.spend(text.len())?;
        if !text.is_empty() && matches(text) {
            count += 1;
            if count > EXPANSIONS_MAX {
                return invalid(format!("a pattern or a fuzzy word matches more than {EXPANSIONS_MAX} terms"));
            }
            found(text, term)?;
        }
    }
    Ok(())
}
