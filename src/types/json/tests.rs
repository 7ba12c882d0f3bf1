use super::limits::{DEPTH_MAX, DOCUMENT_MAX_BYTES, LimitError, REPLY_MAX_BYTES, Work};
use super::path::{Budget, Location, Path};
use super::*;
use crate::types::extension::{Extension, RdbField};
use crate::types::rng::Rng;

fn value(text: &str) -> Value {
    parse(text.as_bytes()).unwrap()
}

fn document(text: &str) -> Document {
    Document::new(value(text)).unwrap()
}

fn printed(document: &Document) -> String {
    String::from_utf8(Style::default().print(document.root(), REPLY_MAX_BYTES).unwrap()).unwrap()
}

fn encoded(document: &Document) -> Vec<u8> {
    let mut bytes = Vec::new();
    document.encode(&mut bytes);
    bytes
}

fn locate(document: &Document, path: &str) -> Vec<Location> {
    Path::parse(path.as_bytes()).unwrap().locate(document.root(), &mut Budget::new()).unwrap()
}

fn edit(
    document: &mut Document,
    path: &str,
    edit: impl Fn(&mut Node<'_>) -> Result<(), LimitError>,
) -> Result<(), LimitError> {
    document.edit(&locate(document, path), &mut Work::default(), |node| edit(node).map(Some)).map(drop)
}

fn from_rdb(version: u16, bytes: &[u8]) -> Option<Document> {
    Document::from_rdb(version, &mut [RdbField::String(bytes.into())].into_iter()).ok()
}

const STORED_TEXT: &str = r#"{"b":[null,false,true,-65,9223372036854775808,0.5],"a":"é"}"#;
const STORED: &[u8] = b"\x01\x08\x02\x01b\x07\x06\x00\x01\x02\x03\x81\x01\x04\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01\
                        \x05\0\0\0\0\0\0\xe0\x3f\x01a\x06\x02\xc3\xa9";

#[test]
fn the_stored_form_does_not_change() {
    assert_eq!(encoded(&document(STORED_TEXT)), STORED);
    assert_eq!(printed(&Document::decode(STORED).unwrap()), STORED_TEXT);
    for (precision, tag) in [(Precision::F64, 7), (Precision::F32, 9), (Precision::F16, 10), (Precision::Bf16, 11)] {
        let document = Document::new(parse_with_precision(b"[2]", Some(precision)).unwrap()).unwrap();
        assert_eq!(encoded(&document), [1, tag, 1, 5, 0, 0, 0, 0, 0, 0, 0, 0x40]);
    }
}

#[test]
fn only_the_one_encoding_of_a_document_is_decoded() {
    for at in 0..STORED.len() {
        assert!(Document::decode(&STORED[..at]).is_err());
        for byte in 0..=u8::MAX {
            let mut bytes = STORED.to_vec();
            bytes[at] = byte;
            if let Ok(decoded) = Document::decode(&bytes) {
                assert_eq!(encoded(&decoded), bytes);
                assert_eq!(document(&printed(&decoded)), decoded);
            }
        }
    }
}

#[test]
fn the_cbor_of_redis_is_read() {
    let samples: &[(&[u8], &str)] = &[
        (b"\xa2aa\x03ab\x84\xf6\xf5\x38\x63\xf9A\x00", r#"{"a":3,"b":[null,true,-100,2.5]}"#),
        (b"\xd8\x48\x42\xff\x01", "[-1,1]"),
        (b"\xd8\x45\x42\xfe\xff", "[65534]"),
        (b"\xd8TJf.HB\x00<\x07r\x02\x00", "[0.1,3.14,1.0,12344.0,1e-7]"),
        (b"\xda\x00\x01\x00\x00J\xcd=I@\x80?AF\xd73", "[0.1,3.14,1.0,12352.0,1e-7]"),
        (b"\xd8UD\xcd\xcc\xcc=", "[0.1]"),
    ];
    for &(bytes, text) in samples {
        assert_eq!(printed(&from_rdb(4, bytes).unwrap()), text);
        for at in 0..bytes.len() {
            assert_eq!(from_rdb(4, &bytes[..at]), None);
            let variants = (0..=u8::MAX).map(|byte| [&bytes[..at], &[byte], &bytes[at + 1..]].concat());
            for read in variants.filter_map(|bytes| from_rdb(4, &bytes)) {
                assert_eq!(Document::from_rdb(3, &mut read.to_rdb().into_iter()), Ok(read));
            }
        }
    }
}

#[test]
fn every_reader_limits_the_depth() {
    for depth in [DEPTH_MAX, DEPTH_MAX + 1, 100_000] {
        let accepted = [
            parse(&[b"[".repeat(depth), b"]".repeat(depth)].concat()).is_ok(),
            Document::decode(&[vec![1], [7, 1].repeat(depth), vec![0]].concat()).is_ok(),
            from_rdb(4, &[vec![0x81; depth], vec![0]].concat()).is_some(),
        ];
        assert_eq!(accepted, [depth == DEPTH_MAX; 3]);
    }
}

#[test]
fn an_edit_beyond_a_limit_changes_nothing() {
    let mebibyte = Value::String("x".repeat(1 << 20).into());
    let filler = Value::Array(vec![mebibyte.clone(); (DOCUMENT_MAX_BYTES >> 20) - 1].into());
    let mut full = document(r#"{"filler":0,"array":[1,2],"object":{"a":1},"text":""}"#);
    edit(&mut full, "filler", |node| node.replace(&filler)).unwrap();
    let before = full.clone();

    let deep = value(&("[".repeat(DEPTH_MAX - 1) + &"]".repeat(DEPTH_MAX - 1)));
    for (new, error) in [(mebibyte, LimitError::Document), (deep, LimitError::Depth)] {
        let patch = Value::Object(vec![("a".into(), Value::Null), ("b".into(), new.clone())].into());
        assert_eq!(edit(&mut full, "array[0]", |node| node.replace(&new)), Err(error));
        assert_eq!(edit(&mut full, "array", |node| node.splice(0..1, std::slice::from_ref(&new))), Err(error));
        assert_eq!(edit(&mut full, "object", |node| node.add_member("b", &new).map(drop)), Err(error));
        assert_eq!(edit(&mut full, "object", |node| node.merge(&patch)), Err(error));
    }
    let half = "x".repeat(1 << 19);
    assert_eq!(edit(&mut full, "$['text','text']", |node| node.append_text(&half)), Err(LimitError::Document));
    assert!(full == before);
}

#[test]
fn long_text_is_measured_first() {
    let style = Style { indent: &vec![b' '; 1 << 20], ..Style::default() };
    let nulls = |count| Value::Array(vec![Value::Null; count].into());
    assert_eq!(style.print(&nulls(17), REPLY_MAX_BYTES).unwrap().len(), 17 * ((1 << 20) + 5) + 1);
    assert_eq!(style.print(&nulls(100_000), REPLY_MAX_BYTES), Err(LimitError::Reply));
}

#[test]
fn an_edit_copies_only_shared_containers_on_its_path() {
    let address = |document: &Document, at| std::ptr::from_ref(&*document.root().descendant(&[at, 0]).unwrap());
    let original = document("[[1],[2]]");
    let mut copy = original.clone();
    edit(&mut copy, "$[0][0]", |node| node.replace(&Value::Null)).unwrap();
    assert_eq!(printed(&original), "[[1],[2]]");
    assert_eq!(address(&copy, 1), address(&original, 1));
    let unshared = address(&copy, 0);
    edit(&mut copy, "$[0][0]", |node| node.replace(&Value::Int(3))).unwrap();
    assert_eq!(address(&copy, 0), unshared);
}

fn random_value(rng: &mut Rng, depth: u32) -> Value {
    let len = rng.next_u64() % if depth == 0 { 70 } else { 4 };
    let name = |rng: &mut Rng| Text::from("n".repeat(rng.next_u64() as usize % 60));
    match rng.next_u64() % if depth < 3 { 8 } else { 4 } {
        0 => Value::Null,
        1 => rng.next_u64().into(),
        2 => Value::Float(f64::from_bits(rng.next_u64() & !(1 << 52))),
        3 => Value::String(name(rng)),
        4 if rng.below(2) == 0 => {
            let numbers =
                [Value::Int(7), Value::Float(0.5), Value::Float(0.1), Value::Float(-0.0), Value::Int(i64::MAX - 1)];
            let first = rng.below(4) as usize;
            Value::Array((0..16 + len).map(|_| numbers[first + rng.below(2) as usize].clone()).collect())
        }
        4 => Value::Array((0..len).map(|_| random_value(rng, depth + 1)).collect()),
        _ => Value::Object((0..len).map(|_| (name(rng), random_value(rng, depth + 1))).collect()),
    }
}

/// The hash engine keeps a document between commands, while the disk engines may decode it for each.
#[test]
fn an_edited_document_equals_its_decoded_copy() {
    const PATHS: [&str; 7] = ["$", "$", "$.*", "$..*", "$..[0,0,-1]", "$..['n','nn']", "$[?(@>0)]"];
    for seed in 0..150 {
        let rng = &mut Rng::new(seed);
        let mut kept = Document::new(random_value(rng, 0)).unwrap();
        for _ in 0..12 {
            let mut decoded = Document::decode(&encoded(&kept)).unwrap();
            let (path, operation) = (PATHS[rng.next_u64() as usize % PATHS.len()], rng.next_u64() % 8);
            let new = random_value(rng, if path == "$" { 0 } else { 2 });
            let mut change = |document: &mut Document| match operation {
                0 => edit(document, path, |node| node.replace(&new)).unwrap(),
                1 => edit(document, path, |node| node.append_text("\n\u{1}é")).unwrap(),
                2 => edit(document, path, |node| node.splice(0..0, std::slice::from_ref(&new))).unwrap(),
                3 => edit(document, path, |node| node.trim(0..node.value().children().count() / 2)).unwrap(),
                4 => edit(document, path, |node| node.add_member("nn", &new).map(drop)).unwrap(),
                5 => _ = document.remove(locate(document, path)),
                _ => edit(document, path, |node| node.merge(&new)).unwrap(),
            };
            kept.undoably(&mut change)(&mut kept);
            assert_eq!((encoded(&decoded), &decoded), (encoded(&kept), &kept), "undone, seed {seed}");
            assert_eq!(kept.saved_bytes(), kept.root().size().saved_bytes, "seed {seed}");
            change(&mut kept);
            assert_eq!(kept.saved_bytes(), kept.root().size().saved_bytes, "seed {seed}");
            change(&mut decoded);
            assert_eq!(encoded(&kept), encoded(&decoded), "seed {seed}");
            assert_eq!(decoded, kept, "seed {seed}");
            assert_eq!(document(&printed(&kept)), kept, "seed {seed}");
        }
    }
}

#[test]
fn packing_changes_no_number() {
    for (pair, bytes_each) in [
        ("0.5,-0.0", 4),
        ("0.5,0", 4),
        ("1,-16777216", 4),
        ("1,16777217", 8),
        ("0.1,2.0", 8),
        ("1,2.0", 16),
        ("0,-0.0", 16),
        ("1,9007199254740993", 16),
        ("1,9223372036854775808", 16),
        ("1,null", 16),
    ] {
        let text = format!("[{}]", [pair; 10].join(","));
        let packed = document(&text);
        assert_eq!((printed(&packed), packed.saved_bytes()), (text, 20 * (16 - bytes_each)));
    }
}
