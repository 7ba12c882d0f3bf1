use super::*;

fn directory() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[test]
fn one_at_a_time() {
    let root = directory();
    let path = root.path().join("a/b");
    let first = DataDir::open(&path).expect("first");
    match DataDir::open(&path) {
        Err(DataDirError::InUse { holder, .. }) => assert_eq!(holder, std::process::id().to_string()),
        other => panic!("{other:?}"),
    }
    drop(first);
    DataDir::open(&path).expect("after the first is gone");
}

#[test]
fn files_that_a_killed_process_left_are_deleted() {
    let root = directory();
    for name in ["temp-kvorum-17.rdb", "temp-17.rdb", "dump.rdb"] {
        fs::write(root.path().join(name), "REDIS").expect("written");
    }
    let _open = DataDir::open(root.path()).expect("open");
    let is_there = |name: &str| root.path().join(name).exists();
    assert_eq!(["temp-kvorum-17.rdb", "temp-17.rdb", "dump.rdb"].map(is_there), [false, true, true]);
}

#[test]
fn node_id_is_made_once() {
    let root = directory();
    let first = DataDir::open(root.path()).expect("open").node_id().to_owned();
    assert_eq!(first.len(), 40);
    assert_eq!(DataDir::open(root.path()).expect("open").node_id(), first);
    assert_ne!(DataDir::open(directory().path()).expect("open").node_id(), first);
    fs::write(root.path().join(NODE_ID), "short\n").expect("write");
    assert!(matches!(DataDir::open(root.path()), Err(DataDirError::Damaged { .. })));
}

#[test]
fn a_cluster_is_remembered_with_its_nodes() {
    let root = directory();
    let data = DataDir::open(root.path()).expect("open");
    assert_eq!((data.cluster_id().expect("read"), data.peers().expect("read")), (None, vec![]));
    set_cluster_id(root.path(), 7, &[]).expect("write");
    assert_eq!((data.cluster_id().expect("read"), data.peers().expect("read")), (Some(7), vec![]));
    let peers = vec![(NodeId(0xab), "127.0.0.1:7001".to_owned()), (NodeId(3), "[::1]:7002".to_owned())];
    set_cluster_id(root.path(), 7, &peers).expect("write");
    assert_eq!((data.cluster_id().expect("read"), data.peers().expect("read")), (Some(7), peers));
    fs::write(root.path().join(CLUSTER_ID), format!("{:032x}\nnobody\n", 7)).expect("write");
    assert!(matches!(data.peers(), Err(DataDirError::Damaged { .. })));
}

#[test]
fn a_new_identity_replaces_the_last_one_only_until_the_node_has_started() {
    let root = directory();
    let data = DataDir::open(root.path()).expect("open");
    let peers = [(NodeId(1), "127.0.0.1:7001".to_owned()), (NodeId(2), "127.0.0.1:7002".to_owned())];
    set_cluster_id(root.path(), 7, &peers).expect("write");
    data.renew_identity("mistyped").expect("renew");
    let (staging, former) = data.renew_identity("staging").expect("renew");
    assert_eq!(former, 7);

    // The node starts, and a later copy of its directory is marked as restored.
    note_restored(root.path(), false).expect("unmark");
    note_restored(root.path(), true).expect("mark");
    let (copy, former) = data.renew_identity("staging").expect("renew");
    assert_eq!(former, staging);
    assert_ne!(copy, staging);
}

#[test]
fn a_directory_that_needs_a_newer_build_is_refused() {
    let root = directory();
    drop(DataDir::open(root.path()).expect("open"));
    let version = root.path().join(VERSION);
    assert_eq!(fs::read_to_string(&version).expect("read"), "1\n");
    for (needed, says) in [(Level(2), "2\n"), (Level::FIRST, "2\n")] {
        require_level(root.path(), needed).expect("write");
        assert_eq!(fs::read_to_string(&version).expect("read"), says);
    }
    drop(DataDir::open(root.path()).expect("open"));
    fs::write(&version, "99\n").expect("write");
    let error = DataDir::open(root.path()).expect_err("too new").to_string();
    assert!(error.contains("needs feature level 99"), "{error}");
    assert_eq!(fs::read_to_string(&version).expect("read"), "99\n");
    for damaged in ["", "x", "0", "-1"] {
        fs::write(&version, damaged).expect("write");
        assert!(matches!(DataDir::open(root.path()), Err(DataDirError::Damaged { .. })), "{damaged}");
    }
}

#[test]
fn clean_marker_is_taken_once() {
    let root = directory();
    let data = DataDir::open(root.path()).expect("open");
    assert_eq!(data.take_clean_marker().expect("take"), None);
    data.write_clean_marker().expect("write");
    let marker = data.take_clean_marker().expect("take").expect("was written");
    assert_eq!(Some(marker.boot_id), boot_id());
    assert_eq!(data.take_clean_marker().expect("take"), None);
}

#[test]
fn a_cache_is_emptied_and_durable_data_never_is() {
    let root = directory();
    let data = DataDir::open(root.path()).expect("open");
    let fill = || {
        for name in ["log", "metadata", "shard-1/lsm"] {
            fs::create_dir_all(root.path().join(name)).expect("make");
        }
        fs::write(root.path().join("log/0000000000000001.log"), "data").expect("write");
    };
    let is_filled = || root.path().join("log/0000000000000001.log").exists();
    data.prepare(Persistence::None).expect("an empty directory can be a cache");
    fill();
    data.prepare(Persistence::None).expect("again");
    assert!(!is_filled() && !root.path().join("shard-1").exists());
    fill();
    data.prepare(Persistence::AppendOnly).expect("a cache becomes durable");
    assert!(!is_filled(), "what a cache held is not taken for durable");
    fill();
    data.prepare(Persistence::AppendOnly).expect("again");
    assert!(is_filled());
    let error = data.prepare(Persistence::None).expect_err("durable data").to_string();
    assert!(error.contains("appendonly") && is_filled(), "{error}");
}

#[test]
fn only_data_that_never_had_appendonly_becomes_a_cache() {
    use Persistence::{AppendOnly, None, SavePoints};
    for (before, may_become_cache) in [
        (&[SavePoints, SavePoints][..], true),
        (&[None, SavePoints], true),
        (&[SavePoints, AppendOnly], false),
        (&[AppendOnly, SavePoints], false),
        (&[SavePoints, AppendOnly, SavePoints], false),
    ] {
        let root = directory();
        let (data, log) = (DataDir::open(root.path()).expect("open"), root.path().join("log"));
        for persistence in before {
            data.prepare(*persistence).expect("prepare");
            fs::create_dir_all(&log).expect("make");
            fs::write(log.join("0000000000000001.log"), "data").expect("write");
        }
        assert_eq!((data.prepare(None).is_ok(), !log.exists()), (may_become_cache, may_become_cache), "{before:?}");
        assert_eq!(root.path().join("before-cache-1/log").exists(), may_become_cache, "{before:?}");
    }
}

#[test]
fn a_file_in_the_way_is_named() {
    let root = directory();
    let path = root.path().join("file");
    fs::write(&path, "").expect("write");
    let error = DataDir::open(&path).expect_err("not a directory").to_string();
    assert!(error.starts_with("cannot create the directory") && error.contains("file"), "{error}");
}
