//! The argument and result types of the handlers in this folder.

use std::sync::Arc;

use crate::command::CommandError;
use crate::command::error::{NOT_INTEGER, wrong_subcommand};
use crate::resp::{Protocol, Reply, ReplyBuffer};
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::replies::{CANNOT_SERVE_TEXT, LateReply, Pending, lossy};
use crate::settings::Origin;
use crate::types::number::parse_i64;

/// A handler's result: `Ok(None)` if it has written its reply, `Ok(Some(_))` if a future will produce the reply.
pub(crate) type Executed = Result<Option<Pending>, CommandError>;

pub(super) const DONE: Executed = Ok(None);

pub(super) struct Call<'a> {
    pub(super) server: &'a Arc<Server>,
    pub(super) session: &'a mut Session,
    pub(super) args: &'a [&'a [u8]],
    pub(super) out: &'a mut ReplyBuffer,
}

impl<'a> Call<'a> {
    pub(super) fn reply(&mut self) -> Reply<'_> {
        self.out.reply(self.session.protocol)
    }

    pub(super) fn ok(&mut self) -> Executed {
        self.reply().ok();
        DONE
    }

    pub(super) fn integer(&mut self, value: i64) -> Executed {
        self.reply().integer(value);
        DONE
    }

    /// Replies with human-readable text, as a verbatim string.
    pub(super) fn text(&mut self, text: &str) -> Executed {
        self.reply().verbatim("txt", text.as_bytes());
        DONE
    }

    /// Replies with the help of a container command, generated from the command table.
    pub(super) fn help(&mut self, container: &str) -> Executed {
        crate::command::docs::help(container, &mut self.reply());
        DONE
    }

    /// Returns the subcommand in upper case.
    pub(super) fn subcommand(&self) -> String {
        self.args.get(1).map(|name| lossy(name).to_ascii_uppercase()).unwrap_or_default()
    }

    /// Returns whether the argument exists and equals `word`, ignoring case.
    pub(super) fn is_word(&self, index: usize, word: &str) -> bool {
        self.args.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    pub(super) fn integer_at(&self, index: usize) -> Result<i64, CommandError> {
        parse_i64(self.args[index]).ok_or(NOT_INTEGER)
    }

    pub(super) fn origin(&self) -> Origin {
        if self.session.client.peer.ip().to_canonical().is_loopback() { Origin::Local } else { Origin::Remote }
    }

    pub(super) fn wrong_subcommand(&self) -> CommandError {
        wrong_subcommand(self.args)
    }
}

pub(super) fn late_error(protocol: Protocol, text: &str) -> LateReply {
    LateReply::error(text, protocol)
}

pub(super) fn late_ok() -> LateReply {
    b"+OK\r\n".to_vec().into()
}

pub(super) const CANNOT_READ: CommandError = CommandError::Static(CANNOT_SERVE_TEXT);
