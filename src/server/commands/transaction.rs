//! Transaction commands that are queued inside a transaction like ordinary commands.

use super::call::{Call, Executed};

/// A no-op: EXEC clears the watches anyway.
pub(super) fn unwatch(call: &mut Call<'_>) -> Executed {
    call.ok()
}
