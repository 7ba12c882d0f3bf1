//! The argument and the result of every handler in this folder.

use std::sync::Arc;

use crate::command::CommandError;
use crate::command::error::{NOT_INTEGER, wrong_subcommand};
use crate::resp::{Protocol, Reply, ReplyBuffer};
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::replies::{CANNOT_SERVE_TEXT, LateReply, Pending, lossy};
use crate::settings::Origin;
use crate::types::number::parse_i64;

/// What a command comes to: its reply is written, or comes from the future, or is the error.
pub type Executed = Result<Option<Pending>, CommandError>;

/// The reply is written.
pub(super) const DONE: Executed = Ok(None);

/// One command being executed.
pub(super) struct Call<'a> {
    pub(super) server: &'a Arc<Server>,
    pub(super) session: &'a mut Session,
    pub(super) args: &'a [&'a [u8]],
    pub(super) out: &'a mut ReplyBuffer,
}

impl<'a> Call<'a> {
    /// Where the reply goes.
    pub(super) fn reply(&mut self) -> Reply<'_> {
        self.out.reply(self.session.protocol)
    }

    /// Answers `+OK`.
    pub(super) fn ok(&mut self) -> Executed {
        self.reply().ok();
        DONE
    }

    /// Answers an integer.
    pub(super) fn integer(&mut self, value: i64) -> Executed {
        self.reply().integer(value);
        DONE
    }

    /// Answers a text for people.
    pub(super) fn text(&mut self, text: &str) -> Executed {
        self.reply().verbatim("txt", text.as_bytes());
        DONE
    }

    /// Answers the help of a container, made from the table of commands.
    pub(super) fn help(&mut self, container: &str) -> Executed {
        crate::command::docs::help(container, &mut self.reply());
        DONE
    }

    /// The subcommand in upper case.
    pub(super) fn subcommand(&self) -> String {
        self.args.get(1).map(|name| lossy(name).to_ascii_uppercase()).unwrap_or_default()
    }

    /// Whether the argument is there and is this word in any case.
    pub(super) fn is_word(&self, index: usize, word: &str) -> bool {
        self.args.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// The argument as an integer, or Redis's error.
    pub(super) fn integer_at(&self, index: usize) -> Result<i64, CommandError> {
        parse_i64(self.args[index]).ok_or(NOT_INTEGER)
    }

    /// Where the client is.
    pub(super) fn origin(&self) -> Origin {
        if self.session.client.peer.ip().to_canonical().is_loopback() { Origin::Local } else { Origin::Remote }
    }

    /// The answer to a subcommand that is unknown or has too many or too few arguments.
    pub(super) fn wrong_subcommand(&self) -> CommandError {
        wrong_subcommand(self.args)
    }
}

/// Appends an error that is part of a future's reply, and counts it.
pub(super) fn late_error(server: &Server, protocol: Protocol, text: &str) -> LateReply {
    server.counters.errors.count(text);
    LateReply::error(text, protocol)
}

/// `+OK` as a future's reply.
pub(super) fn late_ok() -> LateReply {
    b"+OK\r\n".to_vec().into()
}

/// This node cannot read its store now.
pub(super) const CANNOT_READ: CommandError = CommandError::Static(CANNOT_SERVE_TEXT);
