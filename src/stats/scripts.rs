//! The server's view of the scripts that its shards run.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;

use crate::acl::Denial;
use crate::command::CommandSpec;
use crate::types::{Db, ShardId};

/// Callbacks for the actions of scripts. May be called while the script's store is locked.
pub(crate) trait ScriptObserver: Send + Sync {
    fn executed(&self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]);

    /// Called when a script's user lacks a permission.
    fn denied(&self, user: &[u8], denial: &Denial);

    /// Called when a script has flushed or swapped databases with `command`, and will not be undone. `request` is the
    /// script's request in its internal form, which includes the `Invocation`.
    fn flushed(&self, _request: &[&[u8]], _command: &CommandSpec) {}
}

/// A script that has been running for several milliseconds.
pub(crate) struct LongScript {
    /// `None` for a cross-shard script, which blocks only the keys that it has locked.
    pub(crate) shard: Option<ShardId>,
    /// The approximate start time.
    pub(crate) begun: Instant,
    /// A prefix of the script's request.
    pub(crate) request: Vec<Vec<u8>>,
    pub(crate) is_function: bool,
    /// Whether the script runs from the log. It must then end at the same step on all replicas, so it cannot be killed.
    pub(crate) is_logged: bool,
    /// SCRIPT KILL or FUNCTION KILL has asked the script to stop.
    pub(crate) is_killed: AtomicBool,
}

/// The outcome of SCRIPT KILL or FUNCTION KILL. Among several nodes' outcomes, the greatest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, crate::codec::Encode, crate::codec::Decode)]
pub(crate) enum Kill {
    /// There is no long-running script.
    NotBusy,
    /// All long-running scripts run from the log, so none can be killed.
    Unkillable,
    /// SCRIPT KILL found only a function to kill, or FUNCTION KILL only a script.
    OtherKind,
    /// A script will be killed.
    Done,
}

#[derive(Default)]
pub(crate) struct RunningScripts {
    count: AtomicUsize,
    long: Mutex<Vec<Arc<LongScript>>>,
    /// Set once the server exists.
    pub(crate) observer: OnceLock<Box<dyn ScriptObserver>>,
}

impl RunningScripts {
    #[inline]
    pub(crate) fn any_long(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// Returns the long-running scripts, in the order in which they became long-running.
    pub(crate) fn long(&self) -> Vec<Arc<LongScript>> {
        self.long.lock().clone()
    }

    /// Kills the first long-running function if `is_function`, or else the first such script. Skips logged ones.
    pub(crate) fn kill(&self, is_function: bool) -> Kill {
        let mut outcome = Kill::NotBusy;
        for script in self.long.lock().iter() {
            if !script.is_logged && script.is_function == is_function {
                script.is_killed.store(true, Relaxed);
                return Kill::Done;
            }
            outcome = outcome.max(if script.is_logged { Kill::Unkillable } else { Kill::OtherKind });
        }
        outcome
    }

    pub(crate) fn begin(&self, script: &Arc<LongScript>) {
        self.long.lock().push(Arc::clone(script));
        self.count.fetch_add(1, Relaxed);
    }

    pub(crate) fn end(&self, script: &Arc<LongScript>) {
        self.long.lock().retain(|other| !Arc::ptr_eq(other, script));
        self.count.fetch_sub(1, Relaxed);
    }
}
