//! Element ordering for SORT.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;
use std::rc::Rc;

use super::options::Options;
use crate::command::error::CommandError;
use crate::command::legacy;
use crate::level::Level;
use crate::types::number::parse_f64;

pub(super) fn by_elements(
    elements: &mut Vec<Vec<u8>>,
    options: &Options<'_>,
    level: Level,
) -> Result<(), CommandError> {
    if options.alpha {
        let direct = |ordering: Ordering| if options.descending { ordering.reverse() } else { ordering };
        elements.sort_by(|a, b| direct(compare(a, b, options)));
        return Ok(());
    }
    let numbers = elements.iter().map(|element| weight(Some(element), level)).collect::<Result<_, _>>()?;
    *elements = by_numbers(numbers, std::mem::take(elements), options);
    Ok(())
}

/// Sorts elements by their `BY` strings. A missing string compares lowest.
pub(super) fn by_texts(
    texts: Vec<Option<Rc<Cow<'_, [u8]>>>>,
    elements: Vec<Vec<u8>>,
    options: &Options<'_>,
) -> Vec<Vec<u8>> {
    let mut weighed: Vec<_> = texts.into_iter().zip(elements).collect();
    let direct = |ordering: Ordering| if options.descending { ordering.reverse() } else { ordering };
    weighed.sort_by(|(a, _), (b, _)| {
        if let (Some(a), Some(b)) = (a, b)
            && Rc::ptr_eq(a, b)
        {
            // Duplicate elements share one string, which may be long, so skip the comparison.
            return Ordering::Equal;
        }
        direct(match (a, b) {
            (Some(a), Some(b)) => compare(a, b, options),
            _ => a.is_some().cmp(&b.is_some()),
        })
    });
    weighed.into_iter().map(|(_, element)| element).collect()
}

/// Parses a numeric sort key. A missing value counts as 0.
pub(super) fn weight(text: Option<&[u8]>, level: Level) -> Result<f64, CommandError> {
    const NOT_NUMBER: CommandError = CommandError::Static("ERR One or more scores can't be converted into double");
    text.map_or(Some(0.0), if level >= Level::REDIS_8 { parse_f64 } else { legacy::numbers::parse_weight })
        .ok_or(NOT_NUMBER)
}

/// Sorts elements by their weights. Only the elements within `LIMIT` are sure to be in their places.
pub(super) fn by_numbers(numbers: Vec<f64>, elements: Vec<Vec<u8>>, options: &Options<'_>) -> Vec<Vec<u8>> {
    let mut numbered: Vec<_> = numbers.into_iter().zip(elements).collect();
    // `partial_cmp` treats 0.0 and -0.0 as equal, and there are no NaNs. Ties are broken by the elements' bytes.
    let compare = |(a, one): &(f64, Vec<u8>), (b, other): &(f64, Vec<u8>)| {
        let ordering = a.partial_cmp(b).unwrap_or(Ordering::Equal).then_with(|| one.cmp(other));
        if options.descending { ordering.reverse() } else { ordering }
    };
    let Range { start, end } = options.range(numbered.len());
    if end < numbered.len() {
        numbered.select_nth_unstable_by(end, compare);
    }
    if (1..end).contains(&start) {
        numbered[..end].select_nth_unstable_by(start, compare);
    }
    numbered[start..end].sort_unstable_by(compare);
    numbered.into_iter().map(|(_, element)| element).collect()
}

/// Compares two strings as Redis does in the C locale: in full if SORT has `STORE`, otherwise up to a NUL byte.
fn compare(a: &[u8], b: &[u8], options: &Options<'_>) -> Ordering {
    if options.store.is_some() { a.cmp(b) } else { compare_c_strings(a, b) }
}

/// Compares like `strcmp`. Stops at the first difference, because the strings may be long.
fn compare_c_strings(a: &[u8], b: &[u8]) -> Ordering {
    let common = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    if a[..common].contains(&0) {
        return Ordering::Equal;
    }
    let next = |text: &[u8]| text.get(common).copied().unwrap_or(0);
    next(a).cmp(&next(b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn a_limit_selects_what_a_full_sort_would() {
        let mut rng = Rng::new(1);
        for direction in ["ASC", "DESC"].into_iter().cycle().take(1000) {
            let [offset, count] = [(); 2].map(|()| (rng.below(70) as i64 - 5).to_string());
            let args = ["SORT", "key", direction, "LIMIT", &offset, &count].map(str::as_bytes);
            let Ok(options) = Options::parse(&args, true, true) else { panic!("the options are right") };
            let mut model = Vec::from_iter((0..rng.below(100)).map(|_| (rng.below(9), vec![rng.below(9) as u8])));
            let (numbers, elements) = model.iter().map(|(number, element)| (*number as f64, element.clone())).unzip();
            let sorted = by_numbers(numbers, elements, &options);
            model.sort_by(|a, b| if options.descending { b.cmp(a) } else { a.cmp(b) });
            let range = options.range(model.len());
            assert!(sorted[range.clone()].iter().eq(model[range].iter().map(|(_, element)| element)));
        }
    }

    fn c_string(text: &[u8]) -> &[u8] {
        text.split(|&byte| byte == 0).next().unwrap_or_default()
    }

    #[test]
    fn texts_end_at_a_zero_byte() {
        let texts: [&[u8]; 8] = [b"", b"\0z", b"a", b"a\0", b"a\0b", b"ab", b"ab\0a", b"b"];
        for a in texts {
            for b in texts {
                assert_eq!(compare_c_strings(a, b), c_string(a).cmp(c_string(b)), "{a:?} and {b:?}");
            }
        }
    }
}
