//! The client of an `FT.*` command, or of the MULTI block or script that contains it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::acl::{Context, User};
use crate::server::connection::clients::Client;

pub(in crate::server) struct Caller {
    pub(super) client: Arc<Client>,
    pub(super) user: Arc<User>,
    pub(super) context: Context,
    /// Set when the client's transaction was rejected because an index is being built, so it can be retried. The reply
    /// text cannot signal this, because a script could forge it.
    pub(in crate::server) hit_index_build: AtomicBool,
}
