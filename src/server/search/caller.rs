//! The client of an `FT.*` command, or of the block or script that has it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::acl::{Context, User};
use crate::server::connection::clients::Client;

pub(in crate::server) struct Caller {
    pub(super) client: Arc<Client>,
    pub(super) user: Arc<User>,
    pub(super) context: Context,
    /// Its transaction was refused because an index is being built, and can be retried. A script could imitate the reply.
    pub(in crate::server) has_met_build: AtomicBool,
}
