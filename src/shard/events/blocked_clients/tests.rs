//! Tests of the registry of blocked clients.

use super::*;

#[test]
fn a_key_that_was_changed_often_is_looked_at_once() {
    let blocked = BlockedClients::default();
    let key = |name: &[u8]| (Db(0), name.to_vec());
    for name in [b"a", b"b"] {
        blocked.state.lock().keys.entry(Db(0), name).insert(1);
    }
    for name in [b"b", b"b", b"c", b"a", b"b"] {
        blocked.note_change(Db(0), name);
    }
    assert_eq!(blocked.take_changed(), [key(b"b"), key(b"a")], "nobody waits for c");
    assert!(blocked.take_changed().is_empty());
}
