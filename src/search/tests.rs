//! Tests of indexes, queries and vector distances.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::vectors::distance::{ELEMENTS, Metric, Space};
use super::vectors::nearest::Target;
use super::*;

fn words(text: &str) -> Vec<&[u8]> {
    text.split(' ').map(str::as_bytes).collect()
}

fn index(schema: &str) -> Index {
    Index::new(Definition::parse(0, &words(&format!("FT.CREATE i SCHEMA {schema}"))).unwrap().into())
}

fn record(fields: &[(&str, &[u8])]) -> Record {
    let fields = fields.iter().map(|(name, value)| (name.as_bytes().to_vec(), value.to_vec()));
    Record { content: Content::Hash(fields.collect()), expires_at: None }
}

const POINTS: usize = 1200;
const GRAPH: &str = "v VECTOR HNSW 10 TYPE INT8 DIM 8 DISTANCE_METRIC L2 M 6 EF_CONSTRUCTION 24";

fn point(number: usize) -> [u8; 8] {
    twox_hash::XxHash3_64::oneshot(&number.to_le_bytes()).to_le_bytes()
}

fn link(index: &mut Index) {
    while let Some(edit) = index.plan_graph_edit() {
        index.apply_graph_edit(edit);
    }
}

fn put_point(index: &mut Index, number: usize) {
    index.set(&(number % POINTS).to_le_bytes(), Some(&record(&[("v", &point(number))])));
}

/// Returns the fraction of the ten nearest documents that the graph search finds.
fn recall(index: &Index) -> f64 {
    let (space, vectors) =
        (Space::new(ELEMENTS[4].1, 8, Metric::Euclidean), index.columns[0].vectors.as_ref().unwrap());
    let nearest = |number: usize, is_exact| {
        let vector = space.vector(&point(!number));
        let target = Target { vector, count: 10, radius: f64::INFINITY, ef_runtime: 10, epsilon: 0.0, is_exact };
        let found = vectors.nearest(&target, None, &Budget::new(TIME_MAX)).unwrap();
        BTreeSet::from_iter(found.into_iter().take(10))
    };
    (0..50).map(|number| (&nearest(number, true) & &nearest(number, false)).len()).sum::<usize>() as f64 / 500.0
}

#[test]
fn a_graph_keeps_its_recall_through_replacements_and_its_file() {
    let (mut live, mut reopened) = (index(GRAPH), index(GRAPH));
    for number in 0..4 * POINTS {
        put_point(&mut live, number);
        link(&mut live);
    }
    assert!(recall(&live) >= 0.95, "{}", recall(&live));

    (3 * POINTS..4 * POINTS).rev().for_each(|number| put_point(&mut reopened, number));
    let file = live.encode_graphs().unwrap();
    assert!(reopened.load_graphs(&file[1..]).is_err());
    reopened.load_graphs(&file).unwrap();
    assert!(reopened.summary().unlinked < POINTS as u64 / 10);
    assert!(recall(&reopened) >= 0.9, "{}", recall(&reopened));
}

#[test]
fn only_a_new_field_waits_for_an_alter() {
    let (mut altered, document) = (index("old TAG"), record(&[("old", b"a"), ("new", b"b")]));
    altered.set(b"key", Some(&document));
    altered.extend(&index("old TAG new TAG").definition);
    let before = altered.clone();
    assert!(altered.deferred_keys().eq([b"key"]));
    altered.set(b"key", Some(&document));
    let tags = |index: &Index| {
        [b"old", b"new"].map(|field| index.tags(field, None, &Budget::new(TIME_MAX)).map(|it| it.concat()))
    };
    assert_eq!(tags(&before), [Ok(b"a".to_vec()), Err(SearchError::Building)]);
    assert_eq!(tags(&altered), [Ok(b"a".to_vec()), Ok(b"b".to_vec())]);
}

#[test]
fn a_selective_query_takes_few_steps() {
    let mut index = index("g TAG n NUMERIC t TEXT");
    for number in (0..5000).map(|number| number.to_string()) {
        let (text, number) = (format!("red fox w{number}"), number.as_bytes());
        index.set(number, Some(&record(&[("g", number), ("n", number), ("t", text.as_bytes())])));
    }
    let count = |text: &str| {
        let mut options = query::parser::Options::default();
        options.dialect = 2;
        // The deadline is first checked after about a thousand steps, so a zero timeout only fails longer queries.
        let (query, budget) =
            (options.parse(&index.definition, text.as_bytes())?, Budget::new(std::time::Duration::ZERO));
        query::matching::Matcher::new(&index, None, text::Language::English, &budget)
            .find(&query.root, None)
            .map(|it| it.documents.len())
    };
    for wide in ["@n:[0 +inf]", "\"red fox\"", "-@n:[100 +inf]", "%w7%", "*77"] {
        assert_eq!((count(wide), count(&format!("{wide} @g:{{77}}"))), (Err(SearchError::TimedOut), Ok(1)), "{wide}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_type_has_the_same_distances(pairs in prop::collection::vec((1..100_u8, 1..100_u8), 1..200)) {
        let (one, other): (Vec<f64>, Vec<f64>) = pairs.iter().map(|&(a, b)| (f64::from(a), f64::from(b))).unzip();
        let dot = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
        let (product, squares) = (dot(&one, &other), (dot(&one, &one), dot(&other, &other)));
        for (metric, expected) in [
            (Metric::Euclidean, squares.0 + squares.1 - 2.0 * product),
            (Metric::InnerProduct, 1.0 - product),
            (Metric::Cosine, 1.0 - product / (squares.0 * squares.1).sqrt()),
        ] {
            for &(name, element) in ELEMENTS {
                let space = Space::new(element, pairs.len(), metric);
                let vector = |all: &[f64]| space.vector(&space.encode(&mut all.iter().copied().map(Some)).unwrap());
                prop_assert!((space.distance(&vector(&one), &vector(&other)) - expected).abs() < 1e-6, "{name} {metric:?}");
            }
        }
    }

    #[test]
    fn an_index_keeps_nothing_of_replaced_documents(writes in prop::collection::vec((0..8_u8, prop::option::of("[12x ,]{0,4}")), 0..40)) {
        let schema = "f AS t TEXT SORTABLE f AS g TAG n NUMERIC";
        let (mut edited, mut rebuilt, mut last) = (index(schema), index(schema), BTreeMap::new());
        for (key, text) in writes {
            let record = text.map(|it| record(&[("f", it.as_bytes()), ("n", if it == "x" { b"x" } else { b"1" })]));
            edited.set(&[key], record.as_ref());
            last.insert(key, record);
        }
        last.iter().for_each(|(key, record)| rebuilt.set(&[*key], record.as_ref()));
        let state = |index: &Index| {
            let Summary { documents, terms, failures, .. } = index.summary();
            (documents, terms, failures, index.tags(b"g", None, &Budget::new(TIME_MAX)).unwrap())
        };
        prop_assert_eq!(state(&edited), state(&rebuilt));
        last.keys().for_each(|key| edited.set(&[*key], None));
        prop_assert_eq!(edited.summary().bytes, index(schema).summary().bytes);
    }

    #[test]
    fn a_query_with_an_unclosed_group_is_refused(text in r#"(@[tgnv]:|[-~|({}\[\]%*"'$ \\é]|ab|1|=>|KNN |w'){0,14}"#) {
        let create = format!("FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC {GRAPH}");
        let accepts = |query: &str| accepts(&words(&create), &[b"FT.SEARCH", b"i", query.as_bytes(), b"DIALECT", b"2"]);
        let query = format!("(ab {text}");
        prop_assert!(accepts("(ab)") && !accepts(&query));
    }
}
