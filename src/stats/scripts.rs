//! What the server sees of the scripts that its shards run.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;

use crate::acl::Denial;
use crate::command::CommandSpec;
use crate::types::{Db, ShardId};

/// Is told what scripts do, while their store is locked.
pub trait ScriptObserver: Send + Sync {
    /// A script has executed a command.
    fn executed(&self, spec: &'static CommandSpec, db: Db, args: &[&[u8]]);

    /// The user of a script lacks a permission.
    fn denied(&self, user: &[u8], denial: &Denial);
}

/// A script that has run for some milliseconds.
pub struct LongScript {
    /// Where it runs; `None` across shards, where it holds up only the slots that it has locked.
    pub shard: Option<ShardId>,
    /// About when it began.
    pub begun: Instant,
    /// The beginning of its request.
    pub request: Vec<Vec<u8>>,
    /// Whether it is a function.
    pub is_function: bool,
    /// A script in the log has to end at the same step on all replicas, so nobody can kill it.
    pub is_logged: bool,
    /// Somebody has asked it to end.
    pub is_killed: AtomicBool,
}

/// The outcome of SCRIPT KILL or FUNCTION KILL. Of several nodes' outcomes, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, crate::codec::Encode, crate::codec::Decode)]
pub enum Kill {
    /// No script runs long.
    NotBusy,
    /// Those that do are in the log.
    Unkillable,
    /// The other of the two commands would end one.
    OtherKind,
    /// One will end.
    Done,
}

/// The scripts of all shards.
#[derive(Default)]
pub struct RunningScripts {
    count: AtomicUsize,
    long: Mutex<Vec<Arc<LongScript>>>,
    /// The server, once it exists.
    pub observer: OnceLock<Box<dyn ScriptObserver>>,
}

impl RunningScripts {
    /// Whether any runs long.
    #[inline]
    pub fn any_long(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// Those that run long, the oldest first.
    pub fn long(&self) -> Vec<Arc<LongScript>> {
        self.long.lock().clone()
    }

    /// Ends the oldest script, or the oldest function, that is not in the log.
    pub fn kill(&self, is_function: bool) -> Kill {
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

    /// Adds a script.
    pub fn begin(&self, script: &Arc<LongScript>) {
        self.long.lock().push(Arc::clone(script));
        self.count.fetch_add(1, Relaxed);
    }

    /// Removes a script that was added.
    pub fn end(&self, script: &Arc<LongScript>) {
        self.long.lock().retain(|other| !Arc::ptr_eq(other, script));
        self.count.fetch_sub(1, Relaxed);
    }
}
