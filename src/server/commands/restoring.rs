//! `RESTORING`: used by `kvorum restore` to close its target to other clients and to reopen it.

use std::sync::Arc;

use super::call::{Call, Executed, late_error, late_ok};
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::resp::Reply;
use crate::server::Server;
use crate::server::connection::clients::Client;
use crate::server::persistence::restoring::RestoringError;
use crate::server::replies::{LateReply, lossy};
use crate::types::text;

const SOURCE_MAX_BYTES: usize = 1024;

pub(super) fn restoring(call: &mut Call<'_>) -> Executed {
    match call.subcommand().as_str() {
        "BEGIN" => begin(call),
        "END" => end(call),
        "HELP" => call.help("RESTORING"),
        "STATUS" => status(call),
        _ => Err(call.wrong_subcommand()),
    }
}

fn later<F>(call: &Call<'_>, work: impl FnOnce(Arc<Server>, Arc<Client>) -> F) -> Executed
where
    F: Future<Output = Result<LateReply, RestoringError>> + Send + 'static,
{
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let work = work(Arc::clone(&server), Arc::clone(&call.session.client));
    Ok(Some(Box::pin(async move {
        work.await.unwrap_or_else(|error| {
            let code = if matches!(error, RestoringError::Count(_)) { "" } else { "ERR " };
            late_error(protocol, &format!("{code}{}", text::one_line(error)))
        })
    })))
}

/// `RESTORING BEGIN description [REPLACE]`
fn begin(call: &Call<'_>) -> Executed {
    let replaces = call.is_word(3, "replace");
    if call.args.len() != 3 + usize::from(replaces) {
        return Err(SYNTAX);
    }
    if call.args[2].len() > SOURCE_MAX_BYTES {
        return Err(CommandError::Text(format!("ERR the description is longer than {SOURCE_MAX_BYTES} bytes")));
    }
    let source = text::one_line(lossy(call.args[2])).to_string();
    later(
        call,
        |server, client| async move { server.begin_restore(&client, source, replaces).await.map(|()| late_ok()) },
    )
}

/// `RESTORING END [USERS acl-text]`
fn end(call: &Call<'_>) -> Executed {
    let users = match call.args.len() {
        2 => None,
        4 if call.is_word(2, "users") => Some(call.args[3].to_vec()),
        _ => return Err(SYNTAX),
    };
    later(call, |server, client| async move {
        let keeps_default = server.end_restore(&client, users.as_deref()).await?;
        Ok(if keeps_default { b"+KEPT-DEFAULT-USER\r\n".to_vec().into() } else { late_ok() })
    })
}

fn status(call: &Call<'_>) -> Executed {
    let protocol = call.session.protocol;
    later(call, |server, _| async move {
        let keys = server.count_all_keys().await.map_err(RestoringError::Count)?;
        let record = server.restore_record();
        let numbers = [
            ("closed", u64::from(record.is_some())),
            ("keys", keys),
            ("databases", u64::from(server.shared().databases)),
            ("capacity_bytes", server.capacity_bytes().unwrap_or(0)),
            ("cluster", u64::from(server.cluster.is_some())),
        ];
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, protocol);
        reply.map(numbers.len() + 2);
        for (name, number) in numbers {
            reply.bulk(name.as_bytes());
            reply.integer(i64::try_from(number).unwrap_or(i64::MAX));
        }
        reply.bulk(b"source");
        reply.bulk(record.map(|record| record.source).unwrap_or_default().as_bytes());
        reply.bulk(b"keyspaces");
        reply.bulk(server.rules.tables().join("\n").as_bytes());
        Ok(bytes.into())
    })
}
