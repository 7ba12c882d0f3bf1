//! Whether the grammar has every data command of a peer's COMMAND DOCS, with every option.

use std::collections::{BTreeMap, BTreeSet};

use super::reply::Value;

/// The groups of data commands.
const GROUPS: [&str; 10] =
    ["bitmap", "generic", "geo", "hash", "hyperloglog", "list", "set", "sorted-set", "stream", "string"];

/// Commands, each with its literal words: subcommands and options. All are in upper case.
pub(crate) type Words = BTreeMap<String, BTreeSet<String>>;

fn text(value: &Value) -> String {
    String::from_utf8_lossy(value.bytes().unwrap_or_default()).into_owned()
}

fn field<'a>(map: &'a Value, name: &str) -> &'a Value {
    let pair = map.elements().chunks_exact(2).find(|pair| pair[0].bytes() == Some(name.as_bytes()));
    pair.map_or(&Value::Null, |pair| &pair[1])
}

fn add_words(docs: &Value, words: &mut BTreeSet<String>) {
    words.extend(Some(text(field(docs, "token")).to_ascii_uppercase()).filter(|token| !token.is_empty()));
    field(docs, "arguments").elements().iter().for_each(|argument| add_words(argument, words));
    for pair in field(docs, "subcommands").elements().chunks_exact(2) {
        words.extend(text(&pair[0]).split('|').skip(1).map(str::to_ascii_uppercase));
        add_words(&pair[1], words);
    }
}

/// The data commands in a reply to COMMAND DOCS.
pub(crate) fn documented(docs: &Value) -> Words {
    let commands = docs.elements().chunks_exact(2).filter(|pair| GROUPS.contains(&&*text(field(&pair[1], "group"))));
    let entries = commands.map(|pair| {
        let mut words = BTreeSet::new();
        add_words(&pair[1], &mut words);
        (text(&pair[0]).to_ascii_uppercase(), words)
    });
    entries.collect()
}

/// What is `wanted` and neither `present` nor `skipped`, as `COMMAND` or `COMMAND WORD`. A command that is skipped without words is
/// skipped as a whole.
pub(crate) fn missing(wanted: &Words, present: &Words, skipped: &Words) -> Vec<String> {
    let mut missing = Vec::new();
    for (name, words) in wanted {
        match (present.get(name), skipped.get(name)) {
            (_, Some(skipped)) if skipped.is_empty() => {}
            (None, _) => missing.push(name.clone()),
            (Some(present), skipped) => {
                let absent = words.difference(present).filter(|word| !skipped.is_some_and(|it| it.contains(*word)));
                missing.extend(absent.map(|word| format!("{name} {word}")));
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(lines: &[&str]) -> Words {
        let lines = lines.iter().map(|line| line.split(' ').map(str::to_owned));
        lines.map(|mut words| (words.next().expect("a name"), words.collect())).collect()
    }

    #[test]
    fn commands_and_options_are_missed_unless_skipped() {
        let wanted = words(&["DUMP", "GET", "SET NX XX GET"]);
        assert_eq!(missing(&wanted, &words(&["SET NX"]), &words(&["DUMP", "SET GET"])), ["GET", "SET XX"]);
    }
}
