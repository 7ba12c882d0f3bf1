//! `BACKUP`: on-demand full backups, named marks (restore points) and backup status.

use std::sync::Arc;

use super::call::{Call, DONE, Executed, late_error, late_ok};
use crate::cluster::backup::{BackupError, Order};
use crate::command::CommandError;
use crate::resp::Reply;
use crate::types::text::one_line;

const NAME_MAX_BYTES: usize = 128;
const BAD_NAME: CommandError =
    CommandError::Static("ERR a mark's name must be 1 to 128 bytes of UTF-8 text without control characters");

enum Action {
    Full,
    Mark { name: String, is_kept: bool },
    Release(String),
    TakeOver { fences: bool },
    Unfence,
}

/// `BACKUP NOW | MARK name [KEEP] | RELEASE name | TAKEOVER [FENCE|NOFENCE] | UNFENCE | STATUS [TEXT] | HELP`
pub(super) fn backup(call: &mut Call<'_>) -> Executed {
    match (call.subcommand().as_str(), call.args.len()) {
        ("HELP", 2) => call.help("BACKUP"),
        ("NOW", 2) => order(call, Action::Full),
        ("MARK", 3) => order(call, Action::Mark { name: name(call)?, is_kept: false }),
        ("MARK", 4) if call.is_word(3, "keep") => order(call, Action::Mark { name: name(call)?, is_kept: true }),
        ("RELEASE", 3) => order(call, Action::Release(name(call)?)),
        ("TAKEOVER", 2) => order(call, Action::TakeOver { fences: true }),
        ("TAKEOVER", 3) if call.is_word(2, "nofence") => order(call, Action::TakeOver { fences: false }),
        ("TAKEOVER", 3) if call.is_word(2, "fence") => order(call, Action::TakeOver { fences: true }),
        ("UNFENCE", 2) => order(call, Action::Unfence),
        ("STATUS", 2) => {
            let fields = call.server.backup_status().fields();
            let mut reply = call.reply();
            reply.map(fields.len());
            for (name, value) in fields {
                reply.bulk(name.as_bytes());
                reply.bulk(value.as_bytes());
            }
            DONE
        }
        ("STATUS", 3) if call.is_word(2, "text") => {
            let lines = call.server.backup_status().lines();
            call.text(&lines.iter().map(|line| format!("{}\n", one_line(line))).collect::<String>())
        }
        _ => Err(call.wrong_subcommand()),
    }
}

fn name(call: &Call<'_>) -> Result<String, CommandError> {
    let is_name = |name: &&str| (1..=NAME_MAX_BYTES).contains(&name.len()) && !name.contains(char::is_control);
    str::from_utf8(call.args[2]).ok().filter(is_name).map(str::to_owned).ok_or(BAD_NAME)
}

fn order(call: &mut Call<'_>, action: Action) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    Ok(Some(Box::pin(async move {
        let outcome = match (server.backups.get(), action) {
            (None, _) => Err(BackupError::NotConfigured),
            (Some(backups), Action::Full) => backups.order(Order::Full).await.map(Some),
            (Some(backups), Action::Mark { name, is_kept }) => backups.name_mark(&name, is_kept).await.map(Some),
            (Some(backups), Action::Release(name)) => backups.release(&name).await.map(|()| None),
            (Some(backups), Action::TakeOver { fences }) => backups.take_over(fences).await.map(|()| None),
            (Some(backups), Action::Unfence) => backups.unfence().await.map(|()| None),
        };
        match outcome {
            Ok(None) => late_ok(),
            Ok(Some(time)) => {
                let mut out = Vec::new();
                Reply::new(&mut out, protocol).integer(time.0);
                out.into()
            }
            Err(error) => late_error(protocol, &format!("ERR {}", one_line(error))),
        }
    })))
}
