//! Compares random paths with a model that applies one step at a time to a list of `serde_json` nodes.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::Value as Json;

use super::{Budget, Path, json, path};

const NAMES: &[&str] = &["a", "b", "a \"é\\"];

#[derive(Clone, Debug)]
enum Step {
    Names(Vec<&'static str>),
    Indexes(Vec<i64>),
    Slice(i64, i64, i64),
    All,
    Filter(Condition),
}

/// Each step's flag says whether `..` precedes it.
type Steps = Vec<(bool, Step)>;

#[derive(Clone, Debug)]
enum Condition {
    Exists(Steps),
    Compare(&'static str, Steps, &'static str, i64),
    Not(Box<Self>),
    Join(Box<Self>, &'static str, Box<Self>),
}

fn write(steps: &Steps) -> String {
    let write_step = |(descend, step): &(bool, Step)| {
        let inside = match step {
            Step::Names(names) if names == &["a"] => return if *descend { "..a" } else { ".a" }.to_owned(),
            Step::Names(names) => format!("{names:?}"),
            Step::Indexes(indexes) => format!("{indexes:?}"),
            Step::Slice(start, end, step) => format!("[{start}:{end}:{step}]"),
            Step::All => "[*]".to_owned(),
            Step::Filter(condition) => format!("[?{}]", condition.write()),
        };
        if *descend { format!("..{inside}") } else { inside }
    };
    steps.iter().map(write_step).collect()
}

impl Condition {
    fn write(&self) -> String {
        match self {
            Self::Exists(steps) => format!("@{}", write(steps)),
            Self::Compare(origin, steps, operator, number) => format!("{origin}{}{operator}{number}", write(steps)),
            Self::Not(inner) => format!("!({})", inner.write()),
            Self::Join(left, operator, right) => format!("({} {operator} {})", left.write(), right.write()),
        }
    }

    fn holds(&self, node: &Json, root: &Json) -> bool {
        match self {
            Self::Exists(steps) => !run(steps, node, root).is_empty(),
            Self::Compare(origin, steps, operator, number) => {
                let mut found =
                    run(steps, if *origin == "$" { root } else { node }, root).into_iter().filter_map(Json::as_i64);
                match *operator {
                    "==" => found.any(|found| found == *number),
                    "!=" => found.all(|found| found != *number),
                    "<" => found.any(|found| found < *number),
                    _ => found.any(|found| found >= *number),
                }
            }
            Self::Not(inner) => !inner.holds(node, root),
            Self::Join(left, "&&", right) => left.holds(node, root) && right.holds(node, root),
            Self::Join(left, _, right) => left.holds(node, root) || right.holds(node, root),
        }
    }
}

fn children(node: &Json) -> Vec<&Json> {
    match node {
        Json::Array(array) => array.iter().collect(),
        Json::Object(object) => object.values().collect(),
        _ => Vec::new(),
    }
}

fn subtree(node: &Json) -> Vec<&Json> {
    [node].into_iter().chain(children(node).into_iter().flat_map(subtree)).collect()
}

fn apply<'j>(step: &Step, node: &'j Json, root: &Json) -> Vec<&'j Json> {
    let absolute = |index: i64| if index < 0 { (index + children(node).len() as i64).max(0) } else { index };
    match step {
        Step::Names(names) => names.iter().filter_map(|name| node.get(name)).collect(),
        Step::Indexes(indexes) => indexes.iter().filter_map(|&index| node.get(absolute(index) as usize)).collect(),
        Step::Slice(start, end, step) => (absolute(*start)..absolute(*end))
            .filter(|index| (index - absolute(*start)) % step == 0)
            .filter_map(|index| node.get(index as usize))
            .collect(),
        Step::All => children(node),
        Step::Filter(condition) => children(node).into_iter().filter(|child| condition.holds(child, root)).collect(),
    }
}

fn run<'j>(steps: &Steps, start: &'j Json, root: &Json) -> Vec<&'j Json> {
    steps.iter().fold(vec![start], |nodes, (descend, step)| {
        let nodes = if *descend { nodes.into_iter().flat_map(subtree).collect() } else { nodes };
        nodes.into_iter().flat_map(|node| apply(step, node, root)).collect()
    })
}

fn documents(depth: usize) -> BoxedStrategy<Json> {
    let scalar = prop_oneof![4 => (0..3).prop_map(Json::from), 1 => select(vec![Json::Null, false.into(), "1".into()])];
    if depth == 0 {
        return scalar.boxed();
    }
    let inner = documents(depth - 1);
    prop_oneof![
        1 => scalar,
        2 => vec(inner.clone(), 0..5).prop_map(Json::from),
        2 => vec((select(NAMES), inner), 0..5).prop_map(Json::from_iter),
    ]
    .boxed()
}

fn paths(depth: usize) -> BoxedStrategy<Steps> {
    let mut step = prop_oneof![
        vec(select(NAMES), 1..3).prop_map(Step::Names),
        vec(-5..4i64, 1..3).prop_map(Step::Indexes),
        (-5..3i64, -2..6i64, 1..3i64).prop_map(|(start, end, step)| Step::Slice(start, end, step)),
        Just(Step::All),
    ]
    .boxed();
    if depth > 0 {
        step = prop_oneof![step, conditions(paths(depth - 1)).prop_map(Step::Filter)].boxed();
    }
    vec((any::<bool>(), step), depth / 2..3).boxed()
}

fn conditions(paths: BoxedStrategy<Steps>) -> impl Strategy<Value = Condition> {
    let comparison = (select(&["@", "@", "$"][..]), paths.clone(), select(&["==", "!=", "<", ">="][..]), 0..3i64)
        .prop_map(|(origin, steps, operator, number)| Condition::Compare(origin, steps, operator, number));
    prop_oneof![paths.prop_map(Condition::Exists), comparison].prop_recursive(2, 4, 2, |inner| {
        prop_oneof![
            inner.clone().prop_map(|inner| Condition::Not(inner.into())),
            (inner.clone(), select(&["&&", "||"][..]), inner).prop_map(|(left, operator, right)| Condition::Join(
                left.into(),
                operator,
                right.into()
            )),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1500,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn both_syntaxes_select_and_locate_what_the_model_does(model in documents(3), steps in paths(2)) {
        let document = json(&model.to_string());
        let expected: Vec<_> = run(&steps, &model, &model).iter().map(|node| json(&node.to_string())).collect();
        for text in [format!("${}", write(&steps)), write(&steps)] {
            let selected = path(&text).select(&document, &mut Budget::new())?;
            prop_assert!(selected.iter().map(AsRef::as_ref).eq(&expected), "{text}: {selected:?}");
            let located = path(&text).locate(&document, &mut Budget::new())?;
            prop_assert!(located.iter().map(|at| document.descendant(at).unwrap().into_owned()).eq(expected.clone()), "{text}");
        }
    }

    #[test]
    fn arithmetic_has_the_usual_precedence(a in -99..99i64, b in -99..99i64, c in 1..99i64) {
        let document = json(&format!("[{a},{b},{c}]"));
        let result = path("$[0] - $[1] - -$[0] * ($[1] + 1) % $[2]").select(&document, &mut Budget::new())?;
        prop_assert_eq!(result[0].as_ref(), &json(&(a - b - -a * (b + 1) % c).to_string()));
    }

    #[test]
    fn a_damaged_path_does_not_panic(model in documents(2), steps in paths(2), at: usize, byte in 32..130u8) {
        let mut text = format!("${}", write(&steps)).into_bytes();
        let at = at % text.len();
        text[at] = byte;
        for path in [&text[..], &text[..at]].into_iter().flat_map(Path::parse) {
            path.select(&json(&model.to_string()), &mut Budget::new())?;
        }
    }
}
