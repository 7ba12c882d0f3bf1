//! Takes a mark before FLUSHALL, FLUSHDB and SWAPDB, so that a restore can undo them.
//!
//! The client's node delays the command and requests a mark from the coordinator. Only if the mark arrives in time does
//! a second request label it as preceding a flush. So a labelled mark is always complete before its flush begins.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::taking::{MarkError, take_with_retry};
use crate::backup::Label;
use crate::cluster::backup::state::Backups;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::runtime;
use crate::types::{NodeId, UnixMs};

/// The longest that a flush waits for its mark.
const FLUSH_WAIT: Duration = Duration::from_millis(200);

#[derive(Encode, Decode)]
enum Request {
    Take,
    Label { time: UnixMs, label: Label, primary: Option<NodeId> },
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
            Err(MarkError::Restoring) => Answer::Done,
            Err(error) => Answer::Failed(error.to_string()),
        },
        Request::Label { time, label, primary } => {
            backups.marks.outbox.lock().label(time, label, primary);
            backups.marks.labelled.notify_one();
            Answer::Done
        }
    }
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

impl Backups {
    /// Returns whether a flush should wait for [`mark_before_flush`](Self::mark_before_flush).
    pub fn marks_flushes(&self) -> bool {
        self.options.is_continuous && self.recorded_chain().is_some()
    }

    /// Takes and labels a mark that includes every write acknowledged so far. Times out after `FLUSH_WAIT`, and does
    /// not wait for the storage. `is_cluster_client` means that the client may send the command to every primary.
    pub async fn mark_before_flush(self: &Arc<Self>, command: &str, user: String, is_cluster_client: bool) {
        let deadline = Instant::now() + FLUSH_WAIT;
        let own = self.node().map(|node| node.number);
        let leader = self.node().and_then(|node| node.metadata()?.group().leadership().borrow().leader);
        let coordinator = leader.filter(|_| leader != own);
        // Use a separate task, so that a timeout never abandons a hold halfway.
        let taking = runtime::spawn(ask(Arc::clone(self), coordinator, Request::Take));
        let why = match timeout_at(deadline, taking).await {
            Ok(Ok(Answer::Taken(time))) => {
                let label = Label::BeforeFlush { command: command.to_owned(), user };
                let request = Request::Label { time, label, primary: own.filter(|_| is_cluster_client) };
                // Wait for the response, so that the labels of one client's successive flushes arrive in order.
                let labelling = runtime::spawn(ask(Arc::clone(self), coordinator, request));
                match timeout_at(deadline, labelling).await {
                    Ok(Ok(Answer::Failed(why))) => why,
                    _ => return,
                }
            }
            Ok(Ok(Answer::Done)) => return,
            Ok(Ok(Answer::Failed(why))) => why,
            Ok(Err(_)) | Err(_) => "timed out".to_owned(),
        };
        tracing::warn!(command, %why, "no backup mark before this flush; to undo it, restore to a time before now");
    }
}
