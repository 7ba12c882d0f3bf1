//! `DEBUG POPULATE`: creates many keys, through the log like any client's writes.

use std::sync::Arc;

use crate::cluster::node::router::Router;
use crate::command::CommandError;
use crate::command::error::{NEGATIVE_COUNT, NOT_INTEGER, STRING_TOO_LONG};
use crate::command::{CommandSpec, find};
use crate::limits::BATCH_TARGET_BYTES;
use crate::resp::{Protocol, ReplyBuffer, ReplyReader};
use crate::server::Server;
use crate::server::commands::call::{Call, Executed, late_error, late_ok};
use crate::server::dispatch::pending::{How, PendingBatches, Routed};
use crate::shard::{ExecuteOptions, Mailbox};
use crate::types::number::parse_i64;
use crate::types::{Db, ReadPolicy};

const BATCH_COMMANDS_MAX: usize = 1000;

/// `DEBUG POPULATE count [prefix] [size]`
pub(super) fn populate(call: &mut Call<'_>) -> Executed {
    let count = not_negative(call.args[2])?;
    let prefix = call.args.get(3).map_or(b"key".as_slice(), |prefix| *prefix).to_vec();
    let size = call.args.get(4).map_or(Ok(0), |size| not_negative(size))?;
    if size > call.server.shared().bulk_max_bytes {
        return Err(STRING_TOO_LONG);
    }
    let size = usize::try_from(size).map_err(|_| NOT_INTEGER)?;
    if call.server.router().is_empty() {
        return Err(CommandError::Static(crate::cluster::node::router::NO_SHARDS));
    }
    let spec = find(b"SETNX").ok_or(CommandError::Static("ERR DEBUG POPULATE needs SETNX"))?;
    let (server, db, protocol) = (Arc::clone(call.server), call.session.db, call.session.protocol);
    Ok(Some(Box::pin(async move {
        let mut writer = Writer {
            server: &server,
            router: server.router(),
            spec,
            db,
            batches: PendingBatches::default(),
            mailbox: Mailbox::new(),
        };
        let mut value = Vec::new();
        for number in 0..count {
            let key = [prefix.as_slice(), b":", number.to_string().as_bytes()].concat();
            value.clear();
            value.extend_from_slice(format!("value:{number}").as_bytes());
            if size > 0 {
                value.resize(size, 0);
            }
            if let Err(error) = writer.put(&key, &value).await {
                return late_error(protocol, &error.to_string());
            }
        }
        match writer.submit().await {
            Ok(()) => late_ok(),
            Err(error) => late_error(protocol, &error.to_string()),
        }
    })))
}

fn not_negative(arg: &[u8]) -> Result<i64, CommandError> {
    match parse_i64(arg) {
        None => Err(NOT_INTEGER),
        Some(..0) => Err(NEGATIVE_COUNT),
        Some(value) => Ok(value),
    }
}

struct Writer<'s> {
    server: &'s Arc<Server>,
    router: Arc<Router>,
    spec: &'static CommandSpec,
    db: Db,
    batches: PendingBatches,
    mailbox: Arc<Mailbox>,
}

impl Writer<'_> {
    async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), CommandError> {
        let routed = Routed { position: self.router.position_of_key(key), slot: None };
        self.batches.push(routed, self.spec, self.db, &[b"SETNX", key, value]);
        if self.batches.len() >= BATCH_COMMANDS_MAX || self.batches.bytes() >= BATCH_TARGET_BYTES {
            self.submit().await?;
        }
        Ok(())
    }

    async fn submit(&mut self) -> Result<(), CommandError> {
        if self.batches.is_empty() {
            return Ok(());
        }
        for target in self.router.targets() {
            if let Some(refusal) = self.server.refusal_without_keys(self.spec, Some(target)) {
                return Err(refusal);
            }
        }
        let mut replies = ReplyBuffer::default();
        let options = ExecuteOptions { protocol: Protocol::Resp2, touch: true, policy: ReadPolicy::Lease, count: true };
        let how = How {
            keeps_order: false,
            is_redirected: false,
            server: self.server,
            may_transact: false,
            router: &self.router,
            cluster: self.server.cluster.as_deref(),
            mailbox: &self.mailbox,
            options,
            counters: &self.server.counters,
        };
        self.batches.execute(&how, &mut replies).await;
        let replies = replies.to_vec();
        match ReplyReader::new(&replies).find_map(|reply| ReplyReader::new(reply).error()) {
            Some(error) => Err(CommandError::Text(String::from_utf8_lossy(error).into_owned())),
            None => Ok(()),
        }
    }
}
