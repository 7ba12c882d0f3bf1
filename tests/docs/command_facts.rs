//! A golden listing of the commands that have each fact, so that a review sees what a changed declaration implies.

use std::collections::{BTreeMap, BTreeSet};

use kvorum::command::{Flags, MultiKey, table};
use kvorum::shard::{adds_elements, sees_elements};

macro_rules! facts {
    ($spec:ident: $($method:ident)*; $($flag:ident)*) => {
        [$((stringify!($method), $spec.$method()),)* $((stringify!($flag), $spec.flags.has(Flags::$flag)),)*]
    };
}

#[test]
fn facts_match_the_command_table() {
    let mut commands = BTreeMap::<String, BTreeSet<&str>>::new();
    for spec in table::all() {
        let declared = facts!(spec:
            is_plain_push manages_consumer_groups pops_random_members is_sort is_set_operation is_rename moves_value
            transfers_value reaches_undeclared_keys deletes_keys lists_all_keys samples_keys flushes_one_database
            is_sharded_message changes_subscriptions is_served_while_loading reads_indexes lists_indexes drops_index;
            UNBOUNDED_TIME DESERIALIZES COPIES_STRING TIME_DEPENDENT EXPIRES_FIELDS ADMIN_CATEGORY MANAGES_INDEXES
        );
        let multi_key = format!("MultiKey::{:?}", spec.multi_key);
        let others = [
            ("adds_elements", adds_elements(spec)),
            ("sees_elements", sees_elements(spec)),
            (&multi_key, spec.multi_key != MultiKey::Other),
        ];
        for (fact, _) in declared.into_iter().chain(others).filter(|&(_, holds)| holds) {
            commands.entry(fact.to_owned()).or_default().insert(spec.name);
        }
    }
    let lines = commands.into_iter().map(|(fact, names)| format!("{fact}: {}\n", Vec::from_iter(names).join(" ")));
    super::check("tests/docs/command_facts.txt", &String::from_iter(lines));
}
