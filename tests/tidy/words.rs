//! Comments use the standard terms of the field.

use super::{check, files};

/// Phrases, and what to write instead.
const REPLACEMENTS: &[(&str, &str)] = &[
    ("anew", "again"),
    ("under way", "in progress"),
    ("on its way", "in flight"),
    ("on their way", "in flight"),
    ("stranger", "unauthenticated peer"),
    ("strangers", "unauthenticated peers"),
    ("loss of power", "power loss"),
    ("losses of power", "power losses"),
    ("a server alone", "a standalone server"),
    ("tried again", "retried"),
    ("answers whether", "returns whether"),
    ("mend", "fix"),
    ("mends", "fixes"),
    ("obey", "apply"),
    ("obeys", "applies"),
    ("processor time", "CPU time"),
];

/// Checks the comments of a file. A name in backticks is code, not prose.
fn private_words(source: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    for (index, line) in source.lines().enumerate().filter(|(_, line)| line.trim_start().starts_with("//")) {
        let prose = line.split('`').step_by(2).collect::<String>().to_lowercase();
        let prose = format!("{} ", prose.replace(|c: char| !c.is_alphanumeric(), " "));
        let found = REPLACEMENTS.iter().filter(|(phrase, _)| prose.contains(&format!(" {phrase} ")));
        complaints.extend(found.map(|(phrase, term)| format!("line {}: write {term:?}, not {phrase:?}", index + 1)));
    }
    complaints
}

#[test]
fn comments_use_standard_terms() {
    check(&files(&["src"], &[".rs"]), |_, source| private_words(source));
}

#[test]
fn only_whole_words_of_comments_count() {
    assert_eq!(private_words("a\n    /// Under way.\n"), [r#"line 2: write "in progress", not "under way""#]);
    assert!(private_words("// Amends `Anew`.\nlet anew = 1;\n").is_empty());
}
