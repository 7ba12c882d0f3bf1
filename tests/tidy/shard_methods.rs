//! Caps the methods of `Shard`, so that new ones go to the part or the job whose state they use.

use std::fs;

use super::{code_only, files};

/// Most methods of `Shard`. Lower it when methods move out.
const METHODS_MAX: usize = 145;
/// Most files with an `impl Shard`.
const FILES_MAX: usize = 29;

/// The number of functions in a file's `impl Shard` blocks. rustfmt ends a block with an unindented brace.
fn methods_in(source: &str) -> usize {
    let is_method = |line: &&str| {
        line.strip_prefix("    ").is_some_and(|item| !item.starts_with(' ') && item.split(' ').any(|word| word == "fn"))
    };
    let code = format!("\n{}", code_only(source));
    let blocks = code.split("\nimpl Shard {\n").skip(1);
    blocks.map(|block| block.lines().take_while(|line| *line != "}").filter(is_method).count()).sum()
}

#[test]
fn shard_gains_no_methods() {
    let count = |path| methods_in(&fs::read_to_string(path).expect("the repository's text files are UTF-8"));
    let counts: Vec<usize> = files(&["src/shard"], &[".rs"]).into_iter().map(count).filter(|&it| it > 0).collect();
    let (methods, files) = (counts.iter().sum::<usize>(), counts.len());
    assert!(methods > 0, "found no `impl Shard`");
    assert!(
        methods <= METHODS_MAX && files <= FILES_MAX,
        "Shard has {methods} methods in {files} files, and may have {METHODS_MAX} in {FILES_MAX}: \
         move a method to the part or the job whose state it uses"
    );
}

#[test]
fn only_methods_of_shard_are_counted() {
    let shard =
        "impl Shard {\n    // fn a\n    pub async fn b() {\n        fn c() {}\n    }\n\n    fn d<T>() {}\n}\n\n";
    let others = "impl ShardImage {\n    fn e() {}\n}\n\nimpl Drop for Shard {\n    fn drop() {}\n}\n\n";
    assert_eq!(methods_in(others), 0);
    assert_eq!(methods_in(&[shard, others, shard].concat()), 4);
}
