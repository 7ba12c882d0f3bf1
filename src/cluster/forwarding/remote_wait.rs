//! Lets a blocked client of this node wait at a shard's leader on another node.
//!
//! Integers are little-endian, and lengths are encoded as in `codec::reader`. The bus frame's `group` field names the
//! shard. `place` is the client's position in the wait queue.
//!
//! ```text
//! request  ticket u128 | place u64, 0 if none yet | ms left u64, 0 for no timeout | commands: a `wire` request
//! response code u8
//!          0 served         the reply's bytes
//!          1 not leader     leader u64, 0 if unknown | updated commands
//!          2 refused        the error text, UTF-8
//!          3 still waiting  place u64, to send with the next request | updated commands
//!          4 timed out
//!          5 cancelled
//!          6 moved          the slot's new shard u32, 0 if unknown | has waited here u8 | place u64 | updated commands
//!          7 outdated, 8 lost: as in `wire`
//! cancel   ticket u128; needs no response
//! ```
//!
//! The updated commands have XREAD's `$` replaced by the ID that the leader resolved. An empty field means no change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{server, wire};
use crate::bus::BusError;
use crate::bus::{Body, Class, Incoming, Urgency};
use crate::clock;
use crate::cluster::node::{ClusterNode, errors, services};
use crate::codec::{DecodeError, Reader};
use crate::limits::{BUS_FRAME_MAX_BYTES, REMOTE_WAITS_MAX};
use crate::resp::ReplyBuffer;
use crate::shard::outcomes::Position;
use crate::shard::{Blocked, CallOff, CommandBatch, ExecuteOptions, SentTo, Unserved};
use crate::types::{LogIndex, NodeId, ShardId};

/// The longest that another node's client waits here per request. Its node then repeats the request.
pub(crate) const REMOTE_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) enum Answer {
    Over(Blocked),
    Failed(String),
    /// Repeat the request with this queue position.
    StillWaiting(u64),
    /// Continue waiting at another shard, with this queue position.
    Moved(Unserved, u64),
    /// Retry with a new attempt based on this log position.
    Outdated(Position),
}

/// The other nodes' clients that are waiting here, by ticket.
#[derive(Default)]
struct RemoteWaits(Mutex<BTreeMap<u128, Arc<CallOff>>>);

/// The answer when it is unknown whether the client was served.
const LOST: Answer = Answer::Over(Blocked::Lost(LogIndex(0)));
const CANCELLED: u8 = 5;
const MOVED: u8 = 6;

/// How much longer than `REMOTE_WAIT_MAX` the response may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn serve(node: &Arc<ClusterNode>) {
    let remote_waits = Arc::<RemoteWaits>::default();
    let waiting_here = Arc::clone(&remote_waits);
    node.bus.serve_waiting(
        services::REMOTE_WAIT,
        node.frame_handler(move |node, incoming| {
            let remote_waits = Arc::clone(&waiting_here);
            async move {
                let shard = ShardId(incoming.group);
                // Register the wait before moving to a worker thread, because the very next frame may cancel it.
                let remote_wait =
                    RemoteWait::begin(&remote_waits, &incoming.payload).map_err(|error| error.to_string())?;
                let leader = Arc::clone(&node);
                let waiting = async move {
                    wait_here(&leader, shard, remote_wait, incoming).await.map_err(|error| error.to_string())
                };
                // An interrupted wait may have popped an element, so the client must not simply keep waiting.
                Ok(node.on_workers(waiting).await.unwrap_or_else(|_| vec![wire::LOST].into()))
            }
        }),
    );
    node.bus.serve(
        services::CANCEL_WAIT,
        Arc::new(move |incoming| {
            let remote_waits = Arc::clone(&remote_waits);
            Box::pin(async move {
                remote_waits.call_off(&incoming.payload);
                Ok(Body::default())
            })
        }),
    );
}

impl RemoteWaits {
    fn call_off(&self, payload: &[u8]) {
        if let Some(ticket) = payload.first_chunk::<16>()
            && let Some(call_off) = self.0.lock().get(&u128::from_le_bytes(*ticket))
        {
            call_off.call_off();
        }
    }
}

/// A remote client's entry in `RemoteWaits`. Removed on drop.
struct RemoteWait {
    remote_waits: Arc<RemoteWaits>,
    ticket: u128,
    call_off: Arc<CallOff>,
}

impl RemoteWait {
    /// Registers the client of a request. Returns `None` if too many are waiting.
    fn begin(remote_waits: &Arc<RemoteWaits>, payload: &[u8]) -> Result<Option<Self>, DecodeError> {
        let mut reader = Reader::new(payload, "blocking request");
        let ticket = u128::from(reader.u64()?) | u128::from(reader.u64()?) << 64;
        let call_off = Arc::new(CallOff::default());
        let mut table = remote_waits.0.lock();
        if table.len() >= REMOTE_WAITS_MAX {
            return Ok(None);
        }
        table.insert(ticket, Arc::clone(&call_off));
        drop(table);
        Ok(Some(Self { remote_waits: Arc::clone(remote_waits), ticket, call_off }))
    }
}

impl Drop for RemoteWait {
    fn drop(&mut self) {
        self.remote_waits.0.lock().remove(&self.ticket);
    }
}

async fn wait_here(
    node: &ClusterNode,
    shard: ShardId,
    remote_wait: Option<RemoteWait>,
    incoming: Incoming,
) -> Result<Body, DecodeError> {
    let Incoming { payload, has_ended, .. } = incoming;
    let mut reader = Reader::new(&payload, "blocking request");
    let _ticket = (reader.u64()?, reader.u64()?);
    let (place, left_ms) = (reader.u64()?, reader.u64()?);
    let (mut batch, options): (CommandBatch, ExecuteOptions) = wire::read_request(reader.take_rest())?;
    let mut order = (place != 0).then_some(place);
    let Some(shard) = node.shard(shard) else { return Ok(not_leader(None, &[])) };
    let call_off = remote_wait.as_ref().map(|remote_wait| Arc::clone(&remote_wait.call_off)).unwrap_or_default();
    if call_off.is_off() || *has_ended.borrow() {
        // The client or its connection is gone, so a popped element would be lost.
        return Ok(vec![CANCELLED].into());
    }
    // Apply admission checks only to new waits. A client that already has a queue position keeps waiting.
    if let Some(refusal) = server::refusal(&shard, &batch).filter(|_| place == 0) {
        return Ok(refused(refusal));
    }
    let _admitted = match batch.attempt.map(|attempt| attempt.admit(&shard, Some(Arc::clone(&call_off)))).transpose() {
        Ok(admitted) => admitted,
        Err(position) if shard.is_leader() => return Ok(wire::outdated(position).into()),
        Err(_) => return Ok(not_leader(shard.leader(), &[])),
    };
    let left = (left_ms > 0).then(|| Duration::from_millis(left_ms));
    // Resolve XREAD's `$` and return the ID at once. Otherwise a new leader would resolve `$` again and skip entries.
    let has_last_id = || batch.single().is_some_and(|step| step.args.iter().any(|arg| arg == b"$"));
    let is_unresolved = place == 0 && batch.is_read_only() && has_last_id();
    // A client that could not be registered also gets just one check of its keys, without waiting.
    let lasts = if remote_wait.is_some() && !is_unresolved { REMOTE_WAIT_MAX } else { Duration::ZERO };
    let is_last = left.is_some_and(|left| left <= lasts);
    let deadline = clock::instant() + left.unwrap_or(lasts).min(lasts);
    let max_bytes = node.forwarding.replies_max_bytes();
    let outcome = tokio::select! {
        outcome = shard.execute_blocking(&mut batch, options, Some(deadline), &mut order, &call_off, max_bytes) => outcome,
        () = async {
            // Cancel when the connection ends: the client's node would miss the reply, and may resend at once.
            let _ = has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
            call_off.call_off();
            std::future::pending().await
        } => unreachable!("it waits for ever"),
    };
    let now = || wire::request(&batch, options);
    Ok(match outcome {
        Blocked::Served(replies) if replies.is_cut() => refused(errors::REPLIES_OVER_LIMIT),
        Blocked::Served(replies) if replies.len() >= BUS_FRAME_MAX_BYTES => refused(errors::REPLY_TOO_LONG),
        Blocked::Served(replies) => {
            let mut body = Body::from(vec![0]);
            replies.into_chunks(|chunk| body.push(Bytes::from(chunk)));
            body
        }
        Blocked::Unserved(Unserved::NotLeader(leader)) => not_leader(leader, &now()),
        Blocked::Unserved(Unserved::Moved { sent_to: SentTo(shard), has_waited }) => {
            let (shard, place) = (shard.map_or(0, |shard| shard.0), order.unwrap_or(0));
            [&[MOVED], &shard.to_le_bytes()[..], &[has_waited.into()], &place.to_le_bytes(), &now()].concat().into()
        }
        Blocked::Lost(_) => vec![wire::LOST].into(),
        Blocked::Refused(text) => refused(text),
        Blocked::Unserved(Unserved::TimedOut) if !is_last => still_waiting(order.unwrap_or(0), &now()),
        Blocked::Unserved(Unserved::TimedOut) => vec![4].into(),
        Blocked::Unserved(Unserved::Cancelled) => vec![CANCELLED].into(),
    })
}

fn not_leader(leader: Option<NodeId>, commands: &[u8]) -> Body {
    let leader = leader.map_or(0, |node| node.0);
    [&[1], &leader.to_le_bytes()[..], commands].concat().into()
}

fn refused(text: &str) -> Body {
    [&[2], text.as_bytes()].concat().into()
}

fn still_waiting(place: u64, commands: &[u8]) -> Body {
    [&[3], &place.to_le_bytes()[..], commands].concat().into()
}

/// A request that is waiting at a leader. Dropping it cancels the wait.
struct PendingWait<'a> {
    node: &'a Arc<ClusterNode>,
    shard: ShardId,
    leader: NodeId,
    ticket: u128,
    is_over: bool,
}

impl PendingWait<'_> {
    fn call_off(&self) {
        let ticket = self.ticket.to_le_bytes().to_vec();
        // Best effort: if the cancellation is lost, the wait times out.
        let peer = self.leader.into();
        let body = Body::from(ticket);
        let _ = self.node.bus.send(&peer, Class::Forward, services::CANCEL_WAIT, self.shard.0, body, Urgency::Now);
    }
}

impl Drop for PendingWait<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.call_off();
        }
    }
}

pub(crate) struct Remaining {
    pub(crate) left: Option<Duration>,
    /// The client's position in the wait queue.
    pub(crate) place: Option<u64>,
}

/// Asks a leader to let a client wait there, and returns the leader's response.
pub(crate) async fn ask(
    node: &Arc<ClusterNode>,
    shard: ShardId,
    leader: NodeId,
    batch: &mut CommandBatch,
    options: ExecuteOptions,
    Remaining { left, place }: Remaining,
    call_off: &CallOff,
) -> Answer {
    let halves = (clock::entropy(), clock::entropy());
    let ticket = u128::from(halves.0) | u128::from(halves.1) << 64;
    let left_ms = left.map_or(0, |left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1));
    let mut payload = ticket.to_le_bytes().to_vec();
    payload.extend_from_slice(&place.unwrap_or(0).to_le_bytes());
    payload.extend_from_slice(&left_ms.to_le_bytes());
    payload.extend_from_slice(&wire::request(batch, options));
    node.forwarding.count_forwarded();
    let mut waiting = PendingWait { node, shard, leader, ticket, is_over: false };
    let peer = leader.into();
    let timeout = REMOTE_WAIT_MAX + ANSWER_TIMEOUT;
    let asked = node.bus.call(&peer, Class::Forward, services::REMOTE_WAIT, shard.0, payload, timeout);
    let mut asked = std::pin::pin!(asked);
    let answered = tokio::select! {
        // Send the request first. If its cancellation arrived before it, the leader would keep a wait with no client.
        biased;
        answered = &mut asked => answered,
        () = call_off.wait() => {
            waiting.call_off();
            asked.await
        }
    };
    waiting.is_over = true;
    match answered {
        Ok(bytes) => read_answer(&bytes, batch).unwrap_or(LOST),
        Err(error) if error.is_unsent() => Answer::Over(Blocked::Unserved(Unserved::NotLeader(None))),
        Err(BusError::TooLarge) => Answer::Failed(errors::TOO_LARGE.to_owned()),
        Err(BusError::Refused(_)) => Answer::Over(Blocked::Unserved(Unserved::NotLeader(None))),
        Err(_) => LOST,
    }
}

/// Decodes the leader's response, and replaces `batch` with the updated commands, if any.
fn read_answer(bytes: &[u8], batch: &mut CommandBatch) -> Result<Answer, DecodeError> {
    let mut reader = Reader::new(bytes, "response to a blocking request");
    Ok(match reader.u8()? {
        0 => {
            let mut replies = ReplyBuffer::default();
            replies.push(reader.take_rest().to_vec());
            Answer::Over(Blocked::Served(replies))
        }
        1 => {
            let leader = reader.u64()?;
            take_commands(&mut reader, batch)?;
            Answer::Over(Blocked::Unserved(Unserved::NotLeader((leader != 0).then_some(NodeId(leader)))))
        }
        2 => Answer::Failed(String::from_utf8_lossy(reader.take_rest()).into_owned()),
        3 => {
            let place = reader.u64()?;
            take_commands(&mut reader, batch)?;
            Answer::StillWaiting(place)
        }
        MOVED => {
            let (shard, has_waited, place) = (reader.u32()?, reader.flag()?, reader.u64()?);
            take_commands(&mut reader, batch)?;
            Answer::Moved(
                Unserved::Moved { sent_to: SentTo((shard != 0).then_some(ShardId(shard))), has_waited },
                place,
            )
        }
        wire::OUTDATED => Answer::Outdated(wire::read_position(&mut reader)?),
        wire::LOST => LOST,
        4 => Answer::Over(Blocked::Unserved(Unserved::TimedOut)),
        CANCELLED => Answer::Over(Blocked::Unserved(Unserved::Cancelled)),
        _ => return Err(reader.error("unknown response code")),
    })
}

fn take_commands(reader: &mut Reader<'_>, batch: &mut CommandBatch) -> Result<(), DecodeError> {
    if reader.remaining() > 0 {
        *batch = wire::read_request(reader.take_rest())?.0;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::resp::Protocol;
    use crate::types::Db;
    use crate::types::ReadPolicy;

    fn flat(body: &Body) -> Vec<u8> {
        body.pieces().flat_map(|piece| piece.to_vec()).collect()
    }

    #[test]
    fn a_wait_can_be_called_off_before_it_begins() {
        let remote_waits = Arc::<RemoteWaits>::default();
        let payload = [7; 32];
        let remote_wait = RemoteWait::begin(&remote_waits, &payload).expect("it reads").expect("there is room");
        remote_waits.call_off(&[8; 16]);
        assert!(!remote_wait.call_off.is_off());
        remote_waits.call_off(&payload[..16]);
        assert!(remote_wait.call_off.is_off());
        drop(remote_wait);
        assert!(remote_waits.0.lock().is_empty());
    }

    #[test]
    fn the_commands_come_back_as_they_are_now() {
        let spec = find(b"GET").expect("a command");
        let (mut before, mut now) = (CommandBatch::default(), CommandBatch::default());
        before.push_read(spec, Db(1), &[b"GET", b"$"]);
        now.push_read(spec, Db(1), &[b"GET", b"5-1"]);
        let options = ExecuteOptions { protocol: Protocol::Resp3, touch: true, policy: ReadPolicy::Lease, count: true };
        let commands = wire::request(&now, options);
        let answer = read_answer(&flat(&still_waiting(7, &commands)), &mut before).expect("it reads");
        assert!(matches!(answer, Answer::StillWaiting(7)));
        assert_eq!(wire::request(&before, options), commands);
        let answer = read_answer(&flat(&not_leader(Some(NodeId(3)), &[])), &mut before).expect("it reads");
        assert!(matches!(answer, Answer::Over(Blocked::Unserved(Unserved::NotLeader(Some(NodeId(3)))))));
        assert_eq!(wire::request(&before, options), commands);
        assert!(read_answer(&[9], &mut before).is_err());
    }
}
