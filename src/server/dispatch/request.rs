//! The request that is passed between the dispatcher's steps.

use super::pending::PendingBatches;
use crate::command::CommandSpec;
use crate::resp::ReplyBuffer;
use crate::server::connection::session::Session;
use crate::storage::Address;
use crate::types::slot::slot_of;
use crate::types::{Db, Slot};

pub(in crate::server) struct Request<'a> {
    pub(in crate::server) session: &'a mut Session,
    /// The connection's earlier commands that have no reply yet.
    pub(in crate::server) batches: &'a mut PendingBatches,
    pub(in crate::server) spec: &'static CommandSpec,
    /// The command's name and arguments. The arity has been checked.
    pub(in crate::server) args: &'a [&'a [u8]],
    /// The address of the probable key, if prefetching has computed it.
    pub(in crate::server) known: Option<&'a Address<'a>>,
    /// The buffer for an immediate reply.
    pub(in crate::server) out: &'a mut ReplyBuffer,
}

pub(super) type Command<'a> = (&'static CommandSpec, Db, &'a [&'a [u8]]);

impl<'a> Request<'a> {
    #[inline]
    pub(super) fn command(&self) -> Command<'a> {
        (self.spec, self.session.db, self.args)
    }

    /// Returns the slot of the argument after the command's name.
    #[inline]
    pub(super) fn first_slot(&self) -> Slot {
        let key = self.args[1];
        self.known.filter(|known| std::ptr::eq(known.key, key)).map_or_else(|| slot_of(key), |known| known.slot)
    }
}
