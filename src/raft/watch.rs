//! A watch channel for openraft.
//!
//! tokio's watch channel spreads its receivers over eight wait lists, and locks each one for every value. openraft
//! sends about a dozen values per log entry, to a few receivers at most, so this channel has a single list.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

pub struct Channel;

struct Shared<T> {
    value: RwLock<T>,
    /// Incremented only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Notified when the version changes or the last sender is dropped.
    changed: Notify,
}

/// The channel closes when the last clone is dropped.
pub struct Sender<T>(Arc<Shared<T>>);

/// A cloned receiver treats the same values as already seen.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl Watch for Channel {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let (value, changed) = (RwLock::new(init), Notify::new());
        let shared = Arc::new(Shared { value, version: 0.into(), senders: 1.into(), receivers: 0.into(), changed });
        let receiver = Receiver::new(&shared, 0);
        (Sender(shared), receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<Channel, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped outside the lock.
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(SeqCst))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, SeqCst);
        Self { shared: Arc::clone(shared), seen }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<Channel, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        cooperative(async move {
            loop {
                // Created before the checks, so that no `notify_waiters` is missed.
                let changed = self.shared.changed.notified();
                // Read before the version, so that the last value is reported before the channel is reported as closed.
                let is_closed = self.shared.senders.load(SeqCst) == 0;
                let version = self.shared.version.load(SeqCst);
                if std::mem::replace(&mut self.seen, version) != version {
                    return Ok(());
                }
                if is_closed {
                    return Err(RecvError(()));
                }
                changed.await;
            }
        })
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(SeqCst);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    type Suite = openraft::rt::testing::Suite<super::super::async_runtime::RaftRuntime>;

    #[tokio::test(start_paused = true)]
    async fn it_passes_openrafts_suite() {
        Suite::test_watch_init_value().await;
        Suite::test_watch_overwrite_init_value().await;
        Suite::test_watch_send_error_no_receiver().await;
        Suite::test_watch_send_if_modified().await;
        Suite::test_watch_wait_until_ge().await;
        Suite::test_watch_wait_until().await;
        Suite::test_watch_changed_marks_as_seen().await;
        Suite::test_watch_borrow_and_update_marks_seen().await;
        Suite::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::test_watch_changed_reports_final_value_before_close().await;
        Suite::test_watch_multiple_borrow_then_changed().await;
        Suite::test_watch_wait_loop_pattern().await;
        Suite::test_watch_multiple_receivers().await;
        Suite::test_watch_subscribe().await;
        Suite::test_watch_send_if_different().await;
        Suite::test_watch_send_if_greater().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn two_threads_miss_no_value_and_not_the_end() {
        let ((ask, mut asked), (answer, mut answered)) = (Channel::channel(0), Channel::channel(0));
        tokio::spawn(async move {
            while asked.changed().await.is_ok() {
                answer.clone().send(*asked.borrow_and_update()).unwrap();
            }
        });
        let exchange = async {
            for number in 1..5_000 {
                ask.send(number).unwrap();
                assert_eq!(answered.wait_until_ge(&number).await, Ok(number));
            }
            drop(ask);
            while answered.changed().await.is_ok() {}
        };
        tokio::time::timeout(Duration::from_secs(120), exchange).await.expect("no wake-up is lost");
    }
}
