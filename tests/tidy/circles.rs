//! Finds files that import each other in a circle.
//!
//! A path counts as an import of the file that defines its item, also where a `mod.rs` hands the name on. Imports between
//! a module and its children do not count: a type's methods may be spread over them. In `cluster` they count, because
//! `ClusterNode` would otherwise tie all folders together unnoticed. Calls of methods are not seen.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::{code_only, files, open_groups};

/// Most files of a circle.
const CIRCLE_FILES_MAX: usize = 5;
/// The same in `cluster`.
const CLUSTER_CIRCLE_FILES_MAX: usize = 2;
/// Most `use` declarations that a name is followed through.
const REEXPORTS_MAX: usize = 8;

/// The paths of one file.
#[derive(Default)]
struct Module {
    /// The paths of its `use` declarations, by their last name.
    names: BTreeMap<String, String>,
    /// All paths but those that it only hands on.
    paths: Vec<String>,
}

impl Module {
    fn parse(source: &str) -> Self {
        let code = code_only(source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default());
        let mut module = Self::default();
        for (at, _) in code.match_indices("::") {
            let before = code[..at].trim_end_matches(|c: char| c.is_alphanumeric() || c == '_');
            // A visibility imports nothing.
            if before.ends_with("::") || before.ends_with("pub(in ") {
                continue;
            }
            let line = before.rsplit('\n').next().unwrap_or_default();
            let is_use = line.ends_with("use ");
            for path in open_groups(&code[before.len()..]) {
                let path = path.trim_end_matches("::self");
                if is_use {
                    module.names.insert(path.rsplit("::").next().unwrap_or(path).to_owned(), path.to_owned());
                }
                if !(is_use && line.starts_with("pub")) {
                    module.paths.push(path.to_owned());
                }
            }
        }
        module
    }
}

fn parent(module: &str) -> &str {
    module.rsplit_once("::").map_or("", |(parent, _)| parent)
}

/// Whether the stricter rules apply. They leave out the model of backup marks, which only tests compile.
fn is_in_cluster(module: &str) -> bool {
    module.starts_with("crate::cluster::") && !module.starts_with("crate::cluster::backup::marks::model")
}

/// The module that defines the item of a path. A path into another crate ends in the module that has it.
fn resolve(modules: &BTreeMap<String, Module>, from: &str, path: &str, depth: usize) -> String {
    let mut here = from.to_owned();
    for name in path.split("::") {
        let child = format!("{here}::{name}");
        here = match name {
            "crate" => name.to_owned(),
            "self" => here,
            "super" => parent(&here).to_owned(),
            _ if modules.contains_key(&child) => child,
            _ => match modules.get(&here).and_then(|module| module.names.get(name)) {
                Some(used) if depth < REEXPORTS_MAX => resolve(modules, &here, used, depth + 1),
                _ => break,
            },
        };
    }
    here
}

/// The sets of modules in which each reaches every other.
fn circles(modules: &BTreeMap<String, Module>) -> BTreeSet<Vec<String>> {
    let mut imports: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
    for (from, module) in modules {
        let targets = module.paths.iter().map(|path| resolve(modules, from, path, 0));
        let is_exempt = |to: &String| !is_in_cluster(from) && (parent(to) == from || parent(from) == to);
        let counts = |to: &String| modules.contains_key(to) && to != from && !is_exempt(to);
        imports.insert(from, targets.filter(counts).collect());
    }
    let mut reached: BTreeMap<&String, BTreeSet<&String>> = BTreeMap::new();
    for from in modules.keys() {
        let (seen, mut open) = (reached.entry(from).or_default(), vec![from]);
        while let Some(next) = open.pop() {
            open.extend(imports[next].iter().filter(|&to| seen.insert(to)));
        }
    }
    let circle_of = |from: &String| -> Vec<String> {
        reached[from].iter().copied().filter(|&to| reached[to].contains(from)).cloned().collect()
    };
    modules.keys().map(circle_of).filter(|circle| !circle.is_empty()).collect()
}

#[test]
fn circles_have_a_handful_of_files_at_most() {
    let mut modules = BTreeMap::new();
    for path in files(&["src"], &[".rs"]) {
        let name = path.with_extension("").to_string_lossy().replacen("src", "crate", 1).replace('/', "::");
        if !name.contains("::tests") {
            let source = fs::read_to_string(&path).expect("the repository's text files are UTF-8");
            modules.insert(name.trim_end_matches("::mod").to_owned(), Module::parse(&source));
        }
    }
    let mut large = circles(&modules);
    large.retain(|circle| {
        circle.len() > if is_in_cluster(&circle[0]) { CLUSTER_CIRCLE_FILES_MAX } else { CIRCLE_FILES_MAX }
    });
    assert!(large.is_empty(), "move the items that these share to a file that imports none of them: {large:#?}");
}

#[test]
fn circles_are_found_through_reexports_but_not_through_parents() {
    let sources = [
        ("crate::a", "pub use b::B;\nuse c::C;\npub struct A;"),
        ("crate::a::b", "use crate::{d::{self, D}};"),
        ("crate::a::c", "use super::A;\n// crate::d::D"),
        ("crate::d", "use crate::a::c::C;\nfn f() { super::a::B::new() }"),
    ];
    let modules = sources.iter().map(|&(name, source)| (name.to_owned(), Module::parse(source))).collect();
    assert_eq!(Vec::from_iter(circles(&modules)), [["crate::a::b", "crate::d"]]);
}

#[test]
fn circles_in_cluster_are_found_through_parents() {
    let sources = [("crate::cluster::a", "use self::b::B;\npub struct A;"), ("crate::cluster::a::b", "use super::A;")];
    let modules = sources.iter().map(|&(name, source)| (name.to_owned(), Module::parse(source))).collect();
    assert_eq!(Vec::from_iter(circles(&modules)), [["crate::cluster::a", "crate::cluster::a::b"]]);
}
