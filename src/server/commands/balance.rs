//! `CLUSTER BALANCE` and `KEYSPACE HOT`. The coordinator computes both replies.

use std::sync::Arc;

use super::call::{Call, Executed, late_error};
use crate::cluster::coordinator::balancing::BusyKey;
use crate::cluster::node::ClusterNode;
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::resp::Reply;

const STANDALONE: CommandError =
    CommandError::Static("ERR continuous key sampling is only available in cluster mode; use HOTKEYS");

/// `CLUSTER BALANCE [DRY-RUN]`
pub(super) fn balance(call: &mut Call<'_>, node: Arc<ClusterNode>) -> Executed {
    let is_dry_run = match call.args.len() {
        2 => false,
        3 if call.is_word(2, "DRY-RUN") => true,
        _ => return Err(SYNTAX),
    };
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        let mut out = Vec::new();
        match node.balance(is_dry_run).await {
            Ok(text) => Reply::new(&mut out, protocol).verbatim("txt", text.as_bytes()),
            Err(why) => return late_error(protocol, &format!("ERR {why}")),
        }
        out.into()
    })))
}

/// `KEYSPACE HOT`
pub(super) fn busy_keys(call: &mut Call<'_>) -> Executed {
    let node = Arc::clone(call.server.cluster.as_ref().ok_or(STANDALONE)?);
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        let keys = match node.busy_keys().await {
            Ok(keys) => keys,
            Err(why) => return late_error(protocol, &format!("ERR {why}")),
        };
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, protocol);
        reply.array(keys.len());
        keys.iter().for_each(|key| describe(&mut reply, key));
        out.into()
    })))
}

fn describe(reply: &mut Reply<'_>, key: &BusyKey) {
    let numbers = [
        ("slot", i64::from(key.slot)),
        ("shard", i64::from(key.shard.0)),
        ("commands-per-second", key.operations.cast_signed()),
        ("load-permille", (key.share * 1000.0).round() as i64),
        ("hot", i64::from(key.is_hot)),
    ];
    reply.map(1 + numbers.len());
    reply.bulk(b"key");
    reply.bulk(&key.key);
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number);
    }
}
