//! JSON documents and paths: no panic, documents survive a round trip, and a path locates what it selects.
//!
//! The first line of the input is a path. The rest is a document as text, in stored form or as in RDB.

#![no_main]

use kvorum_fuzz::types::extension::{Extension, RdbField};
use kvorum_fuzz::types::json::path::{Budget, Path};
use kvorum_fuzz::types::json::{Document, Style, parse};
use libfuzzer_sys::fuzz_target;

/// Stands in for an invalid document, so that the path still runs.
const SAMPLE: &[u8] = br#"{"a":[0,-1,2.5,1e308,-9223372036854775808],"b":{"a":"a+","b":[[],{},null,true]}}"#;
const STEPS: usize = 200_000;

fn read(bytes: &[u8]) -> Option<Document> {
    if let Ok(value) = parse(bytes) {
        return Document::new(value).ok();
    }
    let (&version, payload) = bytes.split_first()?;
    let mut fields = std::iter::once(RdbField::String(payload.into()));
    Document::decode(bytes).or_else(|_| Document::from_rdb(version.into(), &mut fields)).ok()
}

fn check_round_trips(document: &Document) {
    let mut stored = Vec::new();
    document.encode(&mut stored);
    let decoded = Document::decode(&stored).expect("the stored form decodes");
    assert_eq!((decoded.root(), decoded.memory_bytes()), (document.root(), document.memory_bytes()));

    let text = Style::default().print(document.root(), usize::MAX).expect("there is no limit");
    parse(&text).expect("printed text parses");
}

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |&byte| byte == b'\n');
    let path = Path::parse(parts.next().unwrap_or_default());
    let document = parts.next().and_then(read).inspect(check_round_trips);
    let Ok(path) = path else { return };
    let mut document = document.or_else(|| read(SAMPLE)).expect("the sample is valid");
    let root = document.root().clone();

    let selected = path.select(&root, &mut Budget::with_steps(STEPS));
    let normalized = path.normalized();
    let normalized = Path::parse(normalized.as_bytes()).expect("a normalized path parses");
    assert_eq!(normalized.select(&root, &mut Budget::with_steps(STEPS)), selected);

    let (Ok(selected), Ok(located)) = (selected, path.locate(&root, &mut Budget::with_steps(STEPS))) else { return };
    assert!(located.iter().map(|at| root.descendant(at)).eq(selected.iter().cloned().map(Some)));
    if !path.is_root() {
        document.remove(located);
        check_round_trips(&document);
    }
});
