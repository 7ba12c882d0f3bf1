//! Append-only files and manifests of any bytes: no panic, no more memory than the input explains, and a file that is cut
//! off gives the first commands of the whole one.
#![no_main]

use kvorum_fuzz::storage::aof::{AofError, Command, CommandReader, manifest};
use kvorum_fuzz::storage::rdb::file::FileReader;
use libfuzzer_sys::fuzz_target;

fn read(input: &[u8]) -> (Vec<Command>, Result<(), AofError>) {
    let (mut reader, mut commands) = (CommandReader::new(input, 0), Vec::new());
    loop {
        match reader.next_unit() {
            Ok(Some(unit)) => commands.extend(unit),
            end => return (commands, end.map(drop)),
        }
    }
}

fuzz_target!(|data: &[u8]| {
    for name in manifest::parse(data).unwrap_or_default() {
        assert!(!name.is_empty() && !name.contains(&b'/'));
    }
    let mut text = data;
    match FileReader::preamble(&mut text) {
        Ok(mut preamble) => while let Ok(Some(_)) = preamble.next_record() {},
        Err(_) => text = data,
    }
    let (commands, end) = read(text);
    assert!(commands.iter().flat_map(|command| &command.args).map(Vec::len).sum::<usize>() <= text.len());
    assert!(commands.starts_with(&read(&text[..text.len() / 2]).0));
    if let Err(AofError::Truncated(offset)) = end {
        let (before, end) = read(&text[..offset as usize]);
        assert!(before == commands && end.is_ok());
    }
});
