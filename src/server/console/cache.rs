//! Computes a console panel on the worker threads, one computation at a time, and shares the result among all viewers.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::runtime::spawn_on;

/// How long a result is reused.
const FRESH: Duration = Duration::from_secs(1);
/// How long a request waits for a result.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a panel's computation may wait for other nodes.
const WORK_MAX: Duration = Duration::from_secs(4);

/// The latest result as JSON, and when it was computed.
type Last = Option<(Instant, Arc<str>)>;

pub(super) struct Cache {
    workers: Handle,
    last: Arc<Mutex<Last>>,
}

impl Cache {
    pub(super) fn new(workers: Handle) -> Self {
        Self { workers, last: Arc::default() }
    }

    /// Returns the cached result if fresh, or else runs `work`. A timeout gives an object with an `error` field.
    pub(super) async fn get(&self, work: impl Future<Output = Value> + Send + 'static) -> Arc<str> {
        let result = async {
            let mut last = Arc::clone(&self.last).lock_owned().await;
            if let Some((_, text)) = last.as_ref().filter(|(time, _)| time.elapsed() < FRESH) {
                return Some(Arc::clone(text));
            }
            // The task holds the lock, so requests that time out cannot pile up further tasks.
            let task = spawn_on(&self.workers, async move {
                let value =
                    timeout(WORK_MAX, work).await.unwrap_or_else(|_| error("other nodes did not answer in time"));
                Arc::clone(&last.insert((Instant::now(), value.to_string().into())).1)
            });
            task.await.ok()
        };
        let text = timeout(WAIT_MAX, result).await.ok().flatten();
        text.unwrap_or_else(|| {
            error("this node is too busy to answer; it may be running a long command").to_string().into()
        })
    }
}

pub(super) fn error(why: impl ToString) -> Value {
    json!({ "error": why.to_string() })
}
