//! Tests of permission checks, and of the round trip through the canonical text.

use proptest::prelude::*;

use super::rule::words;
use super::*;
use crate::types::Db;

fn denied(permissions: &Permissions, request: &str) -> Option<Reason> {
    let args: Vec<&[u8]> = words(request.as_bytes()).collect();
    permissions.check(crate::command::find(args[0]).unwrap(), Db(0), &args).err().map(|denial| denial.reason)
}

fn expect(rules: &str, reason: Option<Reason>, requests: &[&str]) {
    let permissions = Permissions::parse(rules.as_bytes()).unwrap();
    for request in requests {
        assert_eq!(denied(&permissions, request), reason, "{rules}: {request}");
    }
}

#[test]
fn a_range_stays_inside_one_prefix() {
    let rules = "+@all ~a:* ~c:* %W~w:* ~x?*";
    expect(rules, None, &["keyrange [a: (a; withvalues", "keyrange (a; [a:5 rev", "keycount [w:1 [w:2"]);
    let outside = ["keyrange - +", "keyrange [a: [a;", "keyrange (a; +", "keycount [a: [c:", "keyrange [a (a;"];
    expect(rules, Some(Reason::Key), &outside);
    expect(rules, Some(Reason::Key), &["keyrange [w:1 [w:2 WithValues", "keycount [x? (x@", "keyspace list"]);
    expect("+@all %R~*", None, &["keyrange - + withvalues", "keyspace list"]);
}

#[test]
fn patterns_of_sort_need_all_keys() {
    let rules = "+@all ~a ~by ~get";
    expect(rules, None, &["sort a by nosort get #", "sort by store get"]);
    expect(rules, Some(Reason::SortBy), &["sort_ro a limit 0 1 BY *", "sort a store get by x*"]);
    expect(rules, Some(Reason::SortGet), &["sort a by by get *", "sort_ro a alpha get # get *->f"]);
    expect(rules, Some(Reason::Key), &["sort a store a store b"]);
}

#[test]
fn all_databases_of_a_request_count() {
    expect("+@all ~* db=0,1", None, &["get a", "move a 1", "copy a b db 1", "swapdb 0 1", "select 1", "flushdb"]);
    let others = ["move a 2", "copy a b db 1 db 2", "swapdb 1 2", "select 2", "flushall", "keyspace list"];
    expect("+@all ~* db=0,1", Some(Reason::Database), &others);
    let selected = ["get a", "dbsize", "scan 0", "watch a", "memory usage a", "move a 1", "cluster getkeysinslot 0 1"];
    expect("+@all ~* db=1", Some(Reason::Database), &selected);
    expect("+@all resetdbs", None, &["ping", "multi"]);
    expect("(+get ~a db=1) (+get ~b db=0)", Some(Reason::Key), &["get a"]);
}

#[test]
fn an_error_in_a_file_does_not_show_a_password() {
    let error = Users::parse(b"# users\nuser a on secret\n", Channels::None, "").err().unwrap();
    assert_eq!(error.to_string(), "line 2: Syntax error");
}

#[test]
fn rules_may_name_what_only_redis_has() {
    let rules = "+@all -@array -@bloom -@json -@search -failover -restore-asking -sentinel -ts.add -vadd -xcfgset \
        -xidmprecord -xnack -client|capa -script|show";
    let permissions = Permissions::parse(rules.to_ascii_uppercase().as_bytes()).unwrap();
    assert_eq!(permissions.rules(), format!("resetchannels {rules}").as_bytes());
    assert!(Permissions::parse(b"+@all -nosuchcommand").is_err());
}

const RULES: &str = "on|off|nopass|reset|clearselectors|reset(keys|channels|dbs|pass)|all(keys|channels|dbs)|db=[01](,2)?|\
    [+-](@all|@read|@admin|get|config|config\\|get)|(~|%R~|%W~|&|>|\\+get\\|)[a*() \n]{0,2}";

proptest! {
    #[test]
    fn users_come_back_from_their_text(steps in prop::collection::vec((any::<bool>(), [RULES; 2]), 0..12)) {
        let mut users = Users::default();
        for (is_selector, rules) in steps {
            let rules = if is_selector { vec![format!("({})", rules.join(" "))] } else { rules.to_vec() };
            let before = users.text();
            if users.set(DEFAULT_USER, rules.iter().map(String::as_bytes), Channels::None).is_err() {
                prop_assert_eq!(before, users.text());
            }
        }
        prop_assert_eq!(Users::parse(&users.text(), Channels::All, "other").unwrap().text(), users.text());
        let permissions = users.default_user().permissions();
        let back = Permissions::parse(permissions.rules()).unwrap();
        for request in ["get a", "get b", "set a 1", "config get a", "config set a b", "select 2"] {
            prop_assert_eq!(denied(&back, request), denied(permissions, request));
        }
    }
}
