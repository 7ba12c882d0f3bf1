//! HIGHLIGHT, which wraps matching words in tags, and SUMMARIZE, which keeps only the passages that contain them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use super::columns::bare;
use crate::ordered::{ColdSort, IntoTree};
use crate::search::arguments::Arguments;
use crate::search::budget::Budget;
use crate::search::error::{Result, invalid, quoted};
use crate::search::schema::definition::Definition;
use crate::search::schema::field::Kind;
use crate::search::text::Words;

struct Passages {
    count: usize,
    words: usize,
    separator: Vec<u8>,
}

/// The HIGHLIGHT and SUMMARIZE options, each with the TEXT fields that it applies to.
#[derive(Default)]
pub(super) struct Excerpts {
    tags: Vec<(BTreeSet<usize>, [Vec<u8>; 2])>,
    passages: Vec<(BTreeSet<usize>, Passages)>,
}

/// A word's byte range in its text, and whether it matches the query.
type Word = (Range<usize>, bool);

impl Excerpts {
    pub(super) fn parse(&mut self, word: &str, args: &mut Arguments<'_>, index: &Definition) -> Result<()> {
        const OPTIONS_MAX: usize = 256;
        const COUNTS: std::ops::RangeInclusive<usize> = 1..=u32::MAX as usize;
        if let Some(option) = ["NOHL", "NOOFFSETS"].into_iter().find(|it| index.options.contains(*it)) {
            return invalid(format!("{word} cannot be used with an index that has {option}"));
        }
        if self.tags.len() + self.passages.len() == OPTIONS_MAX {
            return invalid(format!("HIGHLIGHT and SUMMARIZE can be given {OPTIONS_MAX} times"));
        }
        let named = |name: &&[u8]| {
            index.field(bare(name)).map_or_else(|| invalid(format!("Property `{}` is not in schema", quoted(name))), Ok)
        };
        let mut fields: BTreeSet<usize> = match args.accept("FIELDS").then(|| args.counted("FIELDS")).transpose()? {
            Some(Arguments(names @ [_, ..])) => names.iter().map(named).collect::<Result<Vec<_>>>()?.into_set(),
            _ => (0..index.fields.len()).into_set(),
        };
        fields.retain(|&field| index.fields[field].kind == Kind::Text);
        if word == "HIGHLIGHT" {
            let tags =
                if args.accept("TAGS") { [args.value("TAGS")?, args.value("TAGS")?] } else { [&b"<b>"[..], b"</b>"] };
            self.tags.push((fields, tags.map(<[u8]>::to_vec)));
            return Ok(());
        }
        let mut passages = Passages { count: 3, words: 20, separator: b"... ".to_vec() };
        while let Some(option) = ["FRAGS", "LEN", "SEPARATOR"].into_iter().find(|it| args.accept(it)) {
            match option {
                "FRAGS" => passages.count = args.integer(option, COUNTS)?,
                "LEN" => passages.words = args.integer(option, COUNTS)?,
                _ => passages.separator = args.value(option)?.to_vec(),
            }
        }
        self.passages.push((fields, passages));
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tags.is_empty() && self.passages.is_empty()
    }

    /// Rewrites the text of a field. The old text must already be charged to the budget.
    pub(super) fn apply(
        &self,
        field: usize,
        text: &mut Vec<u8>,
        matches: &dyn Fn(&[u8]) -> bool,
        budget: &Budget,
    ) -> Result<()> {
        let tags = self.tags.iter().rfind(|it| it.0.contains(&field)).map(|it| &it.1);
        let passages = self.passages.iter().rfind(|it| it.0.contains(&field)).map(|it| &it.1);
        if tags.is_none() && passages.is_none() {
            return Ok(());
        }
        let (mut reader, mut words, mut out) = (Words::of(text), Vec::<Word>::new(), Vec::new());
        while let Some((place, word)) = reader.next_word() {
            budget.keep(size_of::<Word>()).map(|()| words.push((place, matches(word))))?;
        }
        let mut push = |bytes: &[u8]| budget.keep(bytes.len()).map(|()| out.extend_from_slice(bytes));
        let has_match = words.iter().any(|word| word.1);
        for range in passages.map_or_else(|| Vec::from_iter(Some(0..words.len())), |it| it.choose(&words, text)) {
            let between = |gap: &[u8]| if passages.is_some() { on_one_line(gap) } else { gap.to_vec() };
            let mut at = if range.start == 0 { 0 } else { words[range.start].0.start };
            for (place, is_match) in &words[range.clone()] {
                let [open, close] = tags.filter(|_| *is_match).map_or([&[][..]; 2], |[open, close]| [&open[..], close]);
                [&between(&text[at..place.start])[..], open, &text[place.clone()], close]
                    .into_iter()
                    .try_for_each(&mut push)?;
                at = place.end;
            }
            match passages {
                Some(passages) if has_match => push(&passages.separator)?,
                _ if range.end == words.len() => push(&between(&text[at..]))?,
                _ => {}
            }
        }
        budget.release(size_of_val(&words[..]) + std::mem::replace(text, out).len());
        Ok(())
    }
}

fn on_one_line(text: &[u8]) -> Vec<u8> {
    let mut line = Vec::from_iter(text.iter().map(|&byte| if byte.is_ascii_whitespace() { b' ' } else { byte }));
    line.dedup_by(|one, other| (*one, *other) == (b' ', b' '));
    line
}

impl Passages {
    /// Returns the word ranges of the passages with the most distinct matches, in text order. Without any match,
    /// returns the beginning of the text.
    fn choose(&self, words: &[Word], text: &[u8]) -> Vec<Range<usize>> {
        let mut groups = Vec::<Range<usize>>::new();
        for at in (0..words.len()).filter(|&at| words[at].1) {
            match groups.last_mut() {
                Some(group) if at - group.start <= self.words => group.end = at + 1,
                _ => groups.push(at..at + 1),
            }
        }
        if groups.is_empty() {
            return Vec::from_iter(Some(0..words.len().min(self.count.saturating_mul(self.words))));
        }
        groups.sort_by_cached_key(|group| {
            let matches =
                words[group.clone()].iter().filter(|word| word.1).map(|word| text[word.0.clone()].to_ascii_lowercase());
            Reverse((matches.clone().into_set().len(), matches.count()))
        });
        groups.truncate(self.count);
        groups.cold_sort_by_key(|group| group.start);
        let mut end = 0;
        let with_context = |(at, group): (usize, &Range<usize>)| {
            let context = (self.words + 1).saturating_sub(group.len()).div_ceil(2);
            let start = group.start.saturating_sub(context).max(end);
            end = (group.end + context).min(groups.get(at + 1).map_or(words.len(), |next| next.start));
            start..end
        };
        groups.iter().enumerate().map(with_context).collect()
    }
}
