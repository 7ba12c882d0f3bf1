//! `DEBUG HELP`. DEBUG's subcommands are not in the command table, so their help is here.

use crate::server::commands::call::{Call, DONE, Executed};

const HELP: &[(&str, &str)] = &[
    ("CHANGE-REPL-ID", "No-op: kvorum has no replication IDs."),
    ("CLOCK (OFFSET|SLEPT|HELD) <milliseconds>", "Offset the wall clock, or simulate a machine suspend or pause."),
    ("CONFIG-REWRITE-FORCE-ALL", "Same as CONFIG REWRITE."),
    ("DIGEST [REPLICAS]", "Return a digest of all data, or one digest per replica on this node."),
    ("DIGEST-VALUE <key> [<key> ...]", "Return a digest of each key's value."),
    ("ERROR <string>", "Return <string> as an error reply."),
    (
        "FAIL <point> (KILL|STOP|OFF)",
        "Kill or stop this process when it next reaches the given step of a replica move or slot migration.",
    ),
    (
        "HOLD-READ (OF <name>|STATUS|OFF)",
        "Hold the next disk read of a key or member, show whether one is held, or release it. For testing only.",
    ),
    ("HTSTATS <dbid>", "Return the number of keys in a database."),
    ("HTSTATS-KEY <key>", "Return the number of fields in a hashtable-encoded hash."),
    ("LISTPACK <key>", "Check whether a value is listpack-encoded."),
    ("LOADAOF", "Wait until the log is applied, then take a snapshot."),
    ("LOG <message>", "Write <message> to the server log."),
    ("MIGRATIONS [DIGEST (0|1)]", "Show the slots of each replica, or compare digests at each hand-over of slots."),
    ("OBJECT <key>", "Show low-level information about a key and its value."),
    ("PANIC", "Panic in the middle of the reply, which closes this connection."),
    ("PLANT <bug> [<key>]", "Inject a bug that a test must find. Only in a build with debug assertions."),
    (
        "POPULATE <count> [<prefix>] [<size>]",
        "Create string keys named <prefix>:<number>. Existing keys are not overwritten.",
    ),
    ("PROTOCOL <type>", "Reply with a test value of the given RESP type."),
    ("RELOAD [option ...]", "Take a snapshot."),
    ("RING <first> <last> <shard>", "Migrate a range of slots to a shard."),
    ("SDSLEN <key>", "Show the lengths of a key and its string."),
    ("SET-ACTIVE-EXPIRE (0|1)", "Disable or enable the background removal of expired keys."),
    ("SLEEP <seconds>", "Reply after <seconds>. Other clients are not blocked."),
    ("STRINGMATCH-LEN <pattern> <string>", "Return 1 if the glob pattern matches, otherwise 0."),
    ("STRUCTSIZE", "Return the sizes of some structures."),
];

pub(super) fn help(call: &mut Call<'_>) -> Executed {
    let mut reply = call.reply();
    reply.array(HELP.len() * 2 + 3);
    reply.simple("DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    for (form, explanation) in HELP {
        reply.simple(form);
        reply.simple(&format!("    {explanation}"));
    }
    reply.simple("HELP");
    reply.simple("    Print this help.");
    DONE
}
