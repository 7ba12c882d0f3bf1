//! Judges a history that `recording.py` has recorded.
//!
//! Each line is one operation, with tabs between its fields: client, key, both times, node, action, the action's argument,
//! outcome and the outcome's text.

use super::history::{Action, History, Operation, Outcome, Reply};
use super::linear::{Budget, Verdict, check};

fn parse(line: &str) -> Option<Operation> {
    let fields: Vec<String> = line.split('\t').map(str::to_owned).collect();
    let [client, key, invoked_ns, returned_ns, node, action, argument, outcome, text] = fields.try_into().ok()?;
    let action = match action.as_str() {
        "get" => Action::Get,
        "set" => Action::Set(argument),
        "get_set" => Action::GetSet(argument),
        "set_nx" => Action::SetNx(argument),
        "del" => Action::Del,
        "incr_by" => Action::IncrBy(argument.parse().ok()?),
        "append" => Action::Append(argument),
        "hash_get" => Action::HashGet,
        "hash_incr_by" => Action::HashIncrBy(argument.parse().ok()?),
        "set_expiring" => Action::SetExpiring(argument),
        "renew" => Action::Renew(argument),
        "persist" => Action::Persist,
        "expire" => Action::Expire(argument),
        _ => return None,
    };
    let outcome = match outcome.as_str() {
        "ok" => Outcome::Replied(Reply::Ok),
        "nil" => Outcome::Replied(Reply::Nil),
        "value" => Outcome::Replied(Reply::Value(text)),
        "number" => Outcome::Replied(Reply::Number(text.parse().ok()?)),
        "wrong_type" => Outcome::Replied(Reply::WrongType),
        "not_an_integer" => Outcome::Replied(Reply::NotAnInteger),
        "other" => Outcome::Replied(Reply::Other(text)),
        "unknown" => Outcome::Unknown(text),
        "fenced" => Outcome::Fenced(text),
        "not_executed" => Outcome::NotExecuted(text),
        _ => return None,
    };
    let (invoked_ns, returned_ns) = (invoked_ns.parse().ok()?, returned_ns.parse().ok()?);
    Some(Operation { client: client.parse().ok()?, key, invoked_ns, returned_ns, node, action, outcome })
}

/// Describes each key that is not linearizable. The last line has the totals.
pub(crate) fn judge(lines: &str) -> String {
    let operations = lines.lines().map(|line| parse(line).unwrap_or_else(|| panic!("not an operation: {line}")));
    let history = History { operations: operations.collect() };
    let (mut text, mut undecided, mut wrong) = (String::new(), 0, 0);
    for report in check(&history, Budget::default()) {
        match report.verdict {
            Verdict::Linearizable => {}
            Verdict::Undecided(_) => undecided += 1,
            Verdict::Violation(violation) => {
                wrong += 1;
                text += &format!("key {} is not linearizable\n{violation}\n", report.key);
            }
        }
    }
    let counts = history.counts();
    format!(
        "{text}{} replies, {} unknown, {} not executed, {undecided} keys undecided, {wrong} keys wrong",
        counts.replied, counts.unknown, counts.not_executed
    )
}

#[test]
fn a_stale_read_is_reported() {
    let history = |read: &str| {
        let writes = "1\tk\t1\t2\t\tset\ta\tok\t\n1\tk\t3\t4\t\tset\tb\tok\t\n";
        judge(&format!("{writes}2\tk\t5\t6\t\tget\t\tvalue\t{read}\n3\tk\t7\t8\t\tdel\t\tunknown\ttimed out\n"))
    };
    assert_eq!(history("b"), "3 replies, 1 unknown, 0 not executed, 0 keys undecided, 0 keys wrong");
    let stale = history("a");
    assert!(stale.starts_with("key k is not linearizable") && stale.ends_with(" 1 keys wrong"), "{stale}");
}
