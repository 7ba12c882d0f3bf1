//! `UNWATCH` between MULTI and EXEC. The dispatcher handles the other transaction commands.

use super::call::{Call, Executed};

/// A no-op: EXEC clears the watches anyway.
pub(super) fn unwatch(call: &mut Call<'_>) -> Executed {
    call.ok()
}
