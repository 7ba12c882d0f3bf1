//! Takes a mark before FLUSHALL, FLUSHDB and SWAPDB, so that a restore can undo them.
//!
//! The client's node delays the command and requests a mark from the coordinator. Only if the mark arrives in time does
//! a second request label it as preceding a flush. So a labelled mark is always complete before its flush begins. For a
//! script, or a transaction with WATCH, the second request only reserves the mark, which is labelled after the flush.
//!
//! The metadata also records the last flush, with or without a mark, and later marks carry that record. So a restore
//! never mistakes an earlier flush for the last one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::state::Unrecorded;
use super::taking::{MarkError, take_with_retry};
use crate::backup::{Label, LastFlush};
use crate::cluster::backup::error::BackupError;
use crate::cluster::backup::state::Backups;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{self, Decode, Encode};
use crate::level::Level;
use crate::types::{NodeId, UnixMs};
use crate::{clock, runtime};

/// The name of [`LastFlush`] in the metadata.
const NAME: &str = "backup/last-flush";
const USER_MAX_CHARS: usize = 128;
const POLL: Duration = Duration::from_millis(5);
const RETRY: Duration = Duration::from_millis(200);
/// How long the record of a flush without a mark is hurried into the archive.
const HURRY_MAX: Duration = Duration::from_secs(5);
/// The longest that a flush waits for its mark.
const FLUSH_WAIT: Duration = Duration::from_millis(200);

#[derive(Encode, Decode)]
enum Request {
    Take,
    Label { time: UnixMs, label: Label, primary: Option<NodeId> },
    Reserve { time: UnixMs, client: String },
    LabelReserved { client: String, label: Label },
}

#[derive(Encode, Decode)]
enum Answer {
    Taken(UnixMs),
    Failed(String),
    /// No further action is needed.
    Done,
}

async fn answer(backups: Arc<Backups>, request: Request) -> Answer {
    match request {
        Request::Take => match take_with_retry(&backups, Instant::now() + FLUSH_WAIT).await {
            Ok(mark) => {
                let time = mark.time;
                backups.marks.outbox.lock().offer(mark);
                Answer::Taken(time)
            }
            Err(MarkError::HalfLoaded) => Answer::Done,
            Err(error) => Answer::Failed(error.to_string()),
        },
        Request::Label { time, label, primary } => {
            let answer = label_offer(&backups, time, label, primary);
            // The label is only in memory, so record the flush before it runs, in case this node crashes.
            backups.wait_recorded(Instant::now() + FLUSH_WAIT).await;
            answer
        }
        Request::Reserve { time, client } => {
            backups.marks.outbox.lock().reserve(client, time);
            Answer::Done
        }
        Request::LabelReserved { client, label } => {
            let reserved = backups.marks.outbox.lock().take_reserved(&client);
            match reserved {
                Some(time) => label_offer(&backups, time, label, None),
                None => Answer::Failed("the request was not expected to flush".to_owned()),
            }
        }
    }
}

fn label_offer(backups: &Backups, time: UnixMs, label: Label, primary: Option<NodeId>) -> Answer {
    let labelled = backups.marks.outbox.lock().label(time, label.clone(), primary);
    let Some(time) = labelled else { return Answer::Failed("the coordinator has dropped the mark".to_owned()) };
    backups.marks.labelled.notify_one();
    if let Label::BeforeFlush { command, user } = label {
        backups.note_flush(Unrecorded::Marked(LastFlush { chain: backups.recorded_chain(), time, command, user }));
    }
    Answer::Done
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    let handler = node.handler(|node: Arc<ClusterNode>, _, request: Request| async move {
        Ok::<_, Infallible>(match node.backups() {
            Some(backups) => answer(backups, request).await,
            None => Answer::Failed("the coordinator has no backup-url".to_owned()),
        })
    });
    node.bus.serve(services::BACKUP_FLUSH, handler);
}

/// Sends a request to the coordinator; `None` means this process.
async fn ask(backups: Arc<Backups>, coordinator: Option<NodeId>, request: Request) -> Answer {
    let Some((node, other)) = backups.node().cloned().zip(coordinator) else { return answer(backups, request).await };
    node.call(other, services::BACKUP_FLUSH, &request).await.unwrap_or_else(|error| Answer::Failed(error.to_string()))
}

fn label_of(LastFlush { command, user, .. }: &LastFlush) -> Label {
    Label::BeforeFlush { command: command.clone(), user: user.clone() }
}

fn warn_unmarked(flush: &LastFlush, why: &str) {
    tracing::warn!(command = flush.command, %why, "no backup mark before this flush; to undo it, restore to a time before now");
}

impl Backups {
    /// Returns whether a flush should wait for [`mark_before_flush`](Self::mark_before_flush).
    pub(crate) fn marks_flushes(&self) -> bool {
        self.options.is_continuous && self.record().is_some_and(|record| record.is_claimed)
    }

    /// Returns the last flush that the metadata has.
    pub(crate) fn last_flush(&self) -> Option<LastFlush> {
        codec::decode(&self.metadata()?.get(NAME)?).ok()
    }

    /// Takes and labels a mark that includes every write acknowledged so far. Times out after `FLUSH_WAIT`, and does
    /// not wait for the storage. `is_cluster_client` means that the client may send the command to every primary.
    pub(crate) async fn mark_before_flush(self: &Arc<Self>, command: &str, user: &[u8], is_cluster_client: bool) {
        let flush = self.flush_now(command, user);
        let (label, primary) = (label_of(&flush), self.node().map(|node| node.number).filter(|_| is_cluster_client));
        self.take_offer(Instant::now() + FLUSH_WAIT, flush, |time| Request::Label { time, label, primary }).await;
    }

    /// Like `mark_before_flush`, for a request that may or may not flush. `client` is the client's address.
    pub(crate) async fn reserve_flush_mark(self: &Arc<Self>, command: &str, user: &[u8], client: String) {
        let deadline = Instant::now() + FLUSH_WAIT;
        // A flush of the client's previous request must get its mark before this one replaces the reservation.
        self.wait_recorded(deadline).await;
        self.take_offer(deadline, self.flush_now(command, user), |time| Request::Reserve { time, client }).await;
    }

    /// Labels the reserved mark of a request that has flushed, or records that there is none. Does not block.
    pub(crate) fn label_reserved_mark(&self, command: &str, user: &[u8], client: &[u8]) {
        if self.marks_flushes() {
            let client = String::from_utf8_lossy(client).into_owned();
            self.note_flush(Unrecorded::Reserved(self.flush_now(command, user), client));
        }
    }

    /// Has a mark taken, and then sends the request that `then` makes from its time. If either fails, records that
    /// `flush` has no mark.
    async fn take_offer(self: &Arc<Self>, deadline: Instant, flush: LastFlush, then: impl FnOnce(UnixMs) -> Request) {
        let (backups, coordinator) = (Arc::clone(self), self.other_coordinator());
        let give_up = move |why: &str| {
            warn_unmarked(&flush, why);
            backups.note_flush(Unrecorded::Unmarked(LastFlush { time: clock::wall(), ..flush }));
        };
        // Use a separate task, so that a timeout never abandons a hold halfway.
        let taking = runtime::spawn(ask(Arc::clone(self), coordinator, Request::Take));
        let request = match timeout_at(deadline, taking).await {
            Ok(Ok(Answer::Taken(time))) => ask(Arc::clone(self), coordinator, then(time)),
            Ok(Ok(Answer::Done)) => return,
            Ok(Ok(Answer::Failed(why))) => return give_up(&why),
            Ok(Err(_)) | Err(_) => return give_up("timed out"),
        };
        let asking = runtime::spawn(async move {
            if let Answer::Failed(why) = request.await {
                give_up(&why);
            }
        });
        // Wait for the response, so that the labels of one client's successive flushes arrive in order.
        let _ = timeout_at(deadline, asking).await;
    }

    /// Returns the coordinator, unless it is this process or unknown.
    fn other_coordinator(&self) -> Option<NodeId> {
        let node = self.node()?;
        let leader = node.metadata()?.group().leadership().borrow().leader;
        leader.filter(|leader| *leader != node.number)
    }

    fn flush_now(&self, command: &str, user: &[u8]) -> LastFlush {
        let user = String::from_utf8_lossy(user).chars().take(USER_MAX_CHARS).collect();
        LastFlush { chain: self.recorded_chain(), time: clock::wall(), command: command.to_owned(), user }
    }

    /// Hands a flush to `record_forever`. A restore empties its target too, which does not count as a flush.
    fn note_flush(&self, flush: Unrecorded) {
        if Level::RECORDED_FLUSHES.is_in_force() && self.metadata().is_some_and(|it| !self.is_half_loaded(&it)) {
            *self.marks.unrecorded.lock() = Some(flush);
            self.marks.flushed.notify_one();
        }
    }

    pub(in crate::cluster::backup) fn has_unrecorded_flush(&self) -> bool {
        self.marks.unrecorded.lock().is_some()
    }

    async fn wait_recorded(&self, deadline: Instant) {
        while self.has_unrecorded_flush() && Instant::now() < deadline {
            self.changed_within(POLL).await;
        }
    }

    async fn record_flush(self: &Arc<Self>, unrecorded: &Unrecorded) -> Result<(), BackupError> {
        let flush = match unrecorded {
            Unrecorded::Marked(flush) => {
                let keep_later = |last: &mut Option<LastFlush>| {
                    if last.as_ref().is_none_or(|last| last.chain != flush.chain || last.time < flush.time) {
                        *last = Some(flush.clone());
                    }
                };
                return self.edit_value(NAME, keep_later).await;
            }
            Unrecorded::Unmarked(flush) => flush,
            Unrecorded::Reserved(flush, client) => {
                let request = Request::LabelReserved { client: client.clone(), label: label_of(flush) };
                let Answer::Failed(why) = ask(Arc::clone(self), self.other_coordinator(), request).await else {
                    return Ok(());
                };
                warn_unmarked(flush, &why);
                flush
            }
        };
        // The time must exceed that of the last labelled mark, even if this node's clock is behind the coordinator's.
        let replace = |last: &mut Option<LastFlush>| {
            let earliest = last.as_ref().filter(|last| last.chain == flush.chain).map(|last| UnixMs(last.time.0 + 1));
            *last = Some(LastFlush { time: flush.time.max(earliest.unwrap_or_default()), ..flush.clone() });
        };
        self.edit_value(NAME, replace).await?;
        let backups = Arc::clone(self);
        runtime::spawn(async move { drop(timeout(HURRY_MAX, backups.archive_present()).await) });
        Ok(())
    }
}

/// Writes the flushes that this node learns of to the metadata.
pub(super) async fn record_forever(backups: Arc<Backups>) {
    while !backups.is_ending() {
        let next = backups.marks.unrecorded.lock().clone();
        let Some(flush) = next else {
            let _ = timeout(HURRY_MAX, backups.marks.flushed.notified()).await;
            continue;
        };
        if backups.record_flush(&flush).await.is_err() {
            sleep(RETRY).await;
            continue;
        }
        backups.marks.unrecorded.lock().take_if(|now| *now == flush);
        backups.wake();
    }
}
