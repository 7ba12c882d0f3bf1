//! Tests of the API that commands use. The dialect itself is pinned by `tests/golden/json_paths.txt`.

mod limits;
mod model;

use super::{Budget, Path, PathError, Value};

fn json(text: &str) -> Value {
    crate::types::json::parse(text.as_bytes()).unwrap()
}

fn path(text: &str) -> Path<'_> {
    Path::parse(text.as_bytes()).unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn legacy_paths_are_normalized() {
    for (text, normalized) in [(".", "$"), (".a", "$.a"), ("a[0]", "$.a[0]"), ("[0]", "$.[0]"), ("$a", "$.$a")] {
        assert!(path(text).is_legacy() && !path(normalized).is_legacy());
        assert_eq!(path(text).normalized(), normalized);
        assert_eq!(path(text).is_root(), text == ".");
    }
}

#[test]
fn only_names_and_indexes_are_static() {
    assert!(["$", "a.b", "$['a'][-1]", "($.a)"].iter().all(|text| path(text).is_static()));
    assert!(!["$.*", "$..a", "$[0,1]", "$[0:1]", "$[?@]", "$.a + 1"].iter().any(|text| path(text).is_static()));
}

#[test]
fn the_last_name_splits_off() {
    let whole = path(r"$.a['it\'s']");
    let (parent, name) = whole.split_last_name().unwrap();
    assert_eq!(name, "it's");
    assert_eq!(parent.locate(&json(r#"{"z":0,"a":{}}"#), &mut Budget::new()).unwrap()[0].as_slice(), [1]);
    assert!(["$", "$.a[0]", "$..a", "$.a.keys()"].iter().all(|text| path(text).split_last_name().is_none()));
}

#[test]
fn a_projection_has_no_locations() {
    assert_eq!(path("length($)").locate(&json("[]"), &mut Budget::new()), Err(PathError::Projection));
}
