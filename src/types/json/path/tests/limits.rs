//! Tests that expensive paths are rejected, and that no path overflows the stack.

use super::super::{Budget, MEMORY_MAX_BYTES, NESTING_MAX, PATH_MAX_BYTES, Path, PathError, Value};
use super::{json, path};

fn count(text: &str, document: &Value, steps: usize) -> Result<usize, PathError> {
    Ok(Path::parse(text.as_bytes())?.select(document, &mut Budget::with_steps(steps))?.len())
}

fn repeated(value: Value, copies: usize) -> Value {
    Value::Array(vec![value; copies].into())
}

fn deep() -> Value {
    (0..128).fold(json(r#""a""#), |inner, _| repeated(inner, 1))
}

fn nest(open: &str, inner: &str, close: &str, depth: usize) -> String {
    format!("$[?{}{inner}{}]", open.repeat(depth), close.repeat(depth))
}

/// Runs a test with half the default thread stack, since in production the callers use part of it.
fn on_small_stack(test: fn()) {
    std::thread::Builder::new().stack_size(1 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn nesting_is_bounded() {
    on_small_stack(|| {
        for (open, close) in [
            ("(", ")"),
            ("!", ""),
            ("- ", ""),
            ("@[?", "]"),
            ("abs(", ")"),
            ("[", "]"),
            ("{'a':", "}"),
            ("@.z||1&&1==1+1*@..[?", "].count()"),
        ] {
            assert_ne!(count(&nest(open, "1", close, NESTING_MAX - 1), &deep(), 1000), Err(PathError::TooDeep));
            assert_eq!(count(&nest(open, "1", close, NESTING_MAX), &deep(), 1000), Err(PathError::TooDeep));
        }
    });
}

#[test]
fn walks_inside_walks_are_bounded() {
    on_small_stack(|| {
        let descend = format!("${}[?", "[*]".repeat(124));
        let innermost = format!("$==$ && search('a','{}a{}')", "(".repeat(15), ")*".repeat(15));
        assert_eq!(count(&nest(&descend, &innermost, "]", 4), &deep(), 1_000_000), Ok(1));
        assert_eq!(count(&nest(&descend, &innermost, "]", 5), &deep(), 1_000_000), Err(PathError::TooDeep));
    });
}

#[test]
fn chains_are_bounded_only_by_the_length_of_the_path() {
    on_small_stack(|| {
        for link in ["&&@", "||@", " + 1", " * 1", ".abs()"] {
            let chain = |links| count(&format!("$[?@{}]", link.repeat(links)), &json("[1]"), 1_000_000);
            assert_eq!(chain(PATH_MAX_BYTES / link.len() - 2), Ok(1));
            assert_eq!(chain(PATH_MAX_BYTES / link.len()), Err(PathError::TooLong));
        }
    });
}

#[test]
fn every_kind_of_work_is_charged() {
    let numbers = repeated(Value::Int(1), 1000);
    let strings = repeated(Value::String("a".repeat(100_000).into()), 100);
    for (document, texts) in [
        (&deep(), &["$..*..*..*..*.z"][..]),
        (&numbers, &["$[?$..z]", "$[?$==$]", "$[?2 in $]", "$[?$.sum()]", "$[?$.append(1)]", "$[?$[*]<$[*]]"]),
        (&strings, &["$[?@<@]", "$[?@.length()]", "$[?concat(@,@)]", "$[?@=~'b']"]),
        (&json(r#"["a"]"#), &[r"$[?@=~'(?i)\\p{Any}']", "$[?@=~'a{9000}']"]),
    ] {
        assert!(count("$..*", document, 100_000).is_ok());
        for text in texts {
            assert_eq!(count(text, document, 100_000), Err(PathError::TooManySteps), "{text}");
        }
    }
}

#[test]
fn results_keep_their_memory_and_filters_return_it() {
    let document = repeated(Value::Int(1), 100);
    let mut budget = Budget::new();
    budget.allocate(MEMORY_MAX_BYTES - 4000).unwrap();
    assert!(path("$[?$[*]==2]").select(&document, &mut budget).is_ok());
    assert!(path("$[*]").select(&document, &mut budget).is_ok());
    assert_eq!(path("$[*]").select(&document, &mut budget), Err(PathError::TooManyMatches));
    assert_eq!(path("$[*]").locate(&document, &mut budget), Err(PathError::TooManyMatches));
}

#[test]
fn patterns_are_compiled_once_and_limited_in_size() {
    let document = repeated(json(r#""a""#), 1000);
    assert_eq!(count("$[?@=~'a']", &document, 100_000), Ok(1000));
    for pattern in ["a".repeat(5000), "a{1000}{1000}".into(), "(".repeat(99) + &")".repeat(99)] {
        assert_eq!(count(&format!("$[?@=~'{pattern}']"), &document, usize::MAX), Err(PathError::PatternTooLarge));
    }
}

#[test]
fn sharing_does_not_change_the_cost() {
    let cost = |document: Value| (0..1000).find(|&steps| count("$[?@==$[0]]", &document, steps).is_ok()).unwrap();
    assert_eq!(cost(repeated(json("[1,[2]]"), 2)), cost(json("[[1,[2]],[1,[2]]]")));
}
