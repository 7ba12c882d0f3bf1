//! The folders inside `cluster` and `shard`: their order, their state, and the files beside them.

use std::path::Path;

use super::{check, code_only, crate_paths, files, without_tests};

/// The parts of `cluster`, lowest first.
const CLUSTER_PARTS: &[&str] = &[
    "metadata",
    "plan",
    "reachability",
    "node",
    "capacity",
    "forwarding",
    "participants",
    "relay",
    "legacy",
    "shared",
    "health",
    "restore",
    "migration",
    "backup",
    "controller",
    "coordinator",
    "scrub",
    "start",
    "conversion",
];

/// The files that may import one higher part, or with `None` any: a new cluster's layout is planned, and `ClusterNode` holds
/// the state of every part.
const MAY_LOOK_UP: &[(&str, Option<&str>)] = &[("metadata/state.rs", Some("plan")), ("node/mod.rs", None)];

/// Most files directly in a folder that has subfolders with state.
const LOOSE_FILES_MAX: usize = 12;

/// The parts of `cluster` that a file below it imports, by `crate::cluster::` or by enough `super::`.
fn imported_parts(file: &str, source: &str) -> Vec<String> {
    let depth = file.split('/').count() - usize::from(file.ends_with("/mod.rs"));
    let code = code_only(&without_tests(source)).replace(&"super::".repeat(depth), "crate::cluster::");
    crate_paths(&code).into_iter().filter(|(layer, _)| layer == "cluster").filter_map(|(_, part)| part).collect()
}

fn upward_imports(file: &str, source: &str) -> Vec<String> {
    let rank = |part: &str| CLUSTER_PARTS.iter().position(|known| *known == part);
    let own = file.split(['/', '.']).next().unwrap_or_default();
    let Some(own_rank) = rank(own) else { return vec![format!("{own} has no place among the parts of cluster")] };
    let is_allowed = |part: &str| MAY_LOOK_UP.iter().any(|(it, to)| *it == file && to.is_none_or(|to| to == part));
    let upward =
        imported_parts(file, source).into_iter().filter(|part| rank(part) > Some(own_rank) && !is_allowed(part));
    upward.map(|part| format!("{own} must not use {part}")).collect()
}

/// The field declarations of the structs with a wanted name.
fn fields_of(source: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let code = code_only(source);
    let bodies = code.split("struct ").skip(1).filter_map(|rest| rest.split_once(" {\n"));
    let lines =
        bodies.filter(|(name, _)| is_wanted(name)).flat_map(|(_, body)| body.lines().take_while(|line| *line != "}"));
    lines.map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// The fields of a folder's `…State` struct that are visible outside that folder.
fn leaked_fields(source: &str) -> Vec<String> {
    let fields = fields_of(source, |name| name.ends_with("State")).into_iter();
    let leaked = fields.filter(|field| field.starts_with("pub") && !field.starts_with("pub(super)"));
    leaked.map(|field| format!("the field `{field}` must be private to its folder")).collect()
}

#[test]
fn parts_of_cluster_use_only_parts_below_them() {
    let mut sources = files(&["src/cluster"], &[".rs"]);
    sources.retain(|path| path != Path::new("src/cluster/mod.rs") && !path.to_string_lossy().contains("tests"));
    assert!(sources.len() > CLUSTER_PARTS.len());
    check(&sources, |path, source| {
        upward_imports(&path.strip_prefix("src/cluster").expect("it was found there").to_string_lossy(), source)
    });
}

#[test]
fn parts_of_cluster_keep_their_state_private() {
    let mut sources = files(&["src/cluster"], &["state.rs"]);
    // `ClusterState` is the metadata's content, which all parts read.
    sources.retain(|path| !path.starts_with("src/cluster/metadata"));
    assert!(!sources.is_empty());
    check(&sources, |_, source| leaked_fields(source));
}

#[test]
fn parts_of_shard_keep_their_state_private() {
    let read = |path: &str| std::fs::read_to_string(path).ok();
    let fields = fields_of(&read("src/shard/mod.rs").expect("it exists"), |name| name == "Shard");
    // A part is a field like `queue: queue::Queue,`.
    let parts: Vec<_> =
        fields.iter().filter_map(|field| field.split_once(": ")?.1.trim_end_matches(',').split_once("::")).collect();
    assert!(parts.len() > 10, "{parts:?}");
    for (module, name) in parts {
        let source = read(&format!("src/shard/{module}/mod.rs")).or_else(|| read(&format!("src/shard/{module}.rs")));
        let fields = fields_of(&source.expect("a part is a module of shard"), |found| found == name);
        assert!(!fields.is_empty(), "{name} is not declared at the top of {module}");
        let leaked: Vec<_> = fields.iter().filter(|field| field.starts_with("pub")).collect();
        assert!(leaked.is_empty(), "the fields of {name} must be private to {module}: {leaked:?}");
    }
}

#[test]
fn new_files_go_into_a_folder() {
    for folder in ["src/cluster", "src/server", "src/shard"] {
        let mut loose = files(&[folder], &[".rs"]);
        loose.retain(|path| path.parent() == Some(Path::new(folder)));
        assert!(loose.len() <= LOOSE_FILES_MAX, "{folder} has {} loose files: {loose:?}", loose.len());
    }
}

#[test]
fn upward_imports_and_leaked_fields_are_found() {
    for (file, source) in [
        ("relay/scripts.rs", "use crate::cluster::{node::ClusterNode, controller::leaders};"),
        ("relay/scripts.rs", "fn f() { super::super::controller::follow() }"),
        ("relay/mod.rs", "use super::controller;"),
    ] {
        assert_eq!(upward_imports(file, source), ["relay must not use controller"], "{source}");
    }
    assert!(upward_imports("relay/scripts.rs", "use super::controller;\nuse crate::cluster::node;").is_empty());
    assert_eq!(
        upward_imports("metadata/state.rs", "use crate::cluster::{plan, node};"),
        ["metadata must not use node"]
    );
    assert_eq!(upward_imports("stray.rs", "").len(), 1);
    assert_eq!(
        leaked_fields("pub struct AState {\n    pub(super) a: u8,\n    pub(crate) b: u8,\n    c: u8,\n}\n").len(),
        1
    );
}
