//! The request that the dispatcher's steps hand to each other.

use super::pending::PendingBatches;
use crate::command::CommandSpec;
use crate::resp::ReplyBuffer;
use crate::server::connection::session::Session;
use crate::types::Db;

/// A command that is being dispatched, and the state of its connection. It only borrows, and is passed by reference.
pub(in crate::server) struct Request<'a> {
    pub(in crate::server) session: &'a mut Session,
    /// The connection's earlier commands that have no reply yet.
    pub(in crate::server) batches: &'a mut PendingBatches,
    pub(in crate::server) spec: &'static CommandSpec,
    /// The command's name and its arguments. Their number has been checked.
    pub(in crate::server) args: &'a [&'a [u8]],
    /// Where an immediate reply goes.
    pub(in crate::server) out: &'a mut ReplyBuffer,
}

/// A command with its database and arguments.
pub(super) type Command<'a> = (&'static CommandSpec, Db, &'a [&'a [u8]]);

impl<'a> Request<'a> {
    #[inline]
    pub(super) fn command(&self) -> Command<'a> {
        (self.spec, self.session.db, self.args)
    }
}
