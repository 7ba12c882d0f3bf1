//! Any bytes as a Redis configuration file: no panic, no byte lost between lines, no word longer than its line, and the words
//! that CONFIG REWRITE would write are read back unchanged.

#![no_main]

use kvorum_fuzz::configuration::{lines, quote, words};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &[u8]| {
    assert_eq!(lines(text).collect::<Vec<_>>().concat(), text);
    for line in lines(text) {
        let Ok(found) = words(line) else { continue };
        assert!(found.iter().map(Vec::len).sum::<usize>() <= line.len());
        let quoted: Vec<String> = found.iter().map(|word| quote(word)).collect();
        let written = format!("name {}\r\n", quoted.join(" "));
        assert_eq!(lines(written.as_bytes()).count(), 1);
        assert_eq!(words(written.as_bytes()).expect("it was quoted")[1..], found);
    }
    let value = words(format!("name {}", quote(text)).as_bytes()).expect("it was quoted");
    assert_eq!(value[1..], [text]);
});
