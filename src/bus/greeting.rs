//! The handshake, in which two nodes authenticate each other before any other frame is sent.
//!
//! It consists of four `Hello` frames. The dialling side starts, and the sides alternate. Integers are little endian:
//!
//! ```text
//! 1, 2  opening       magic 8 bytes "kvorumNB" | level in force u8 | newest level u8 | class u8 | nonce 32 bytes
//!                     | XXH3 of `hash-tag-prefixes` u64
//! 3, 4  introduction  proofs u8 | for each: 32 bytes | cluster u128, 0: none | node u64
//! ```
//!
//! Instead of the second or fourth frame, the listener may send a `Refusal` with the reason in UTF-8, and close the
//! connection.
//!
//! **Levels.** Each side states its range of feature levels (`crate::level`), from the level in force to the newest
//! that it supports. The handshake fails if the ranges do not overlap. No level may change this format, except
//! by appending fields to a payload, which older builds ignore.
//!
//! A node of the last release can also work below its own level, beside still older nodes, and would relay entries to
//! them that they cannot execute. So until this node knows that its cluster has reached that level, the peer's range
//! must *start* there. Afterwards a lower start only means that the peer has not read its metadata yet.
//!
//! **Proofs.** A proof is an HMAC-SHA-256, keyed with a cluster secret, over: the sender's role, the TLS channel
//! binding, both openings, the third frame (in the fourth frame only), and the fields that follow the proofs. So it is
//! valid only for this connection, role and introduction. It cannot be replayed or reflected, and a man in the middle
//! cannot alter the handshake.
//!
//! The dialling side sends its proofs first, one for each secret that it knows. So an unauthenticated caller receives
//! nothing against which it could test guessed secrets. The listener responds with a proof for the common secret.
//!
//! **Node IDs.** An authenticated node's claimed ID is trusted. Raft does not tolerate malicious members, so any holder
//! of the secret or a certificate could corrupt the cluster anyway. A peer with this node's own ID, as from a copied
//! data directory, is rejected.

use std::io;
use std::ops::RangeInclusive;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use twox_hash::XxHash3_64;

use super::Class;
use super::frame::{Header, Kind, OutFrame};
use super::outbox::write_frames;
use super::secret::{NONCE_BYTES, Nonce, PROOF_BYTES, Proof, Secrets, nonce};
use super::socket::Socket;
use super::stream::{BusStream, FrameReader};
use super::tls::Tls;
use crate::certificates::Failure;
use crate::codec::{DecodeError, Reader};
use crate::level::Level;
use crate::limits::{BUS_FRAME_MAX_BYTES, BUS_GUEST_FRAME_MAX_BYTES};
use crate::types::NodeId;
use crate::types::tag_prefixes::TagPrefixes;

const MAGIC: &[u8; 8] = b"kvorumNB";
/// The maximum payload size of a handshake frame.
pub(super) const GREETING_MAX_BYTES: usize = 1024;
/// What to do about a node below the last release's level.
pub(crate) const UPGRADE_ADVICE: &str = "only a cluster that has finished its upgrade to 0.8.0 can be upgraded node by node; \
    finish that first, or stop all nodes and start all with the new version";
/// The TLS channel binding: bytes known only to the two ends of a session. Zeros without TLS.
pub(super) type Binding = [u8; 32];

pub(super) struct Own<'a> {
    /// 0 if the node is not in a cluster yet.
    pub(super) cluster: u128,
    pub(super) node: NodeId,
    pub(super) secrets: &'a Secrets,
    pub(super) binding: Binding,
    /// The node does not know yet that its cluster has reached the last release's level.
    pub(super) may_be_outdated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    /// The class that the dialling side requested.
    pub(super) class: Class,
    /// Both nodes are in the same cluster. If false, at least one is not in a cluster yet.
    pub(super) is_member: bool,
    /// The newest feature level that the peer supports: its build's, unless `max-feature-level` lowers it.
    pub(super) newest_level: Level,
}

impl Peer {
    /// Returns the maximum payload size that is accepted from this peer.
    pub(super) fn frame_max_bytes(&self) -> usize {
        if self.is_member { BUS_FRAME_MAX_BYTES } else { BUS_GUEST_FRAME_MAX_BYTES }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum GreetingError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// One side rejected the other. The message is worded to make sense on either side.
    #[error("{0}")]
    Refused(String),
}

impl From<DecodeError> for GreetingError {
    fn from(error: DecodeError) -> Self {
        Self::Refused(error.to_string())
    }
}

fn refused<T>(why: impl Into<String>) -> Result<T, GreetingError> {
    Err(GreetingError::Refused(why.into()))
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Opening {
    levels: RangeInclusive<Level>,
    class: u8,
    nonce: Nonce,
    tag_prefixes: u64,
}

impl Opening {
    fn new(class: u8) -> io::Result<Self> {
        let tag_prefixes = XxHash3_64::oneshot(TagPrefixes::text_of_process().as_bytes());
        Ok(Self { levels: Level::in_force()..=Level::newest(), class, nonce: nonce()?, tag_prefixes })
    }

    fn encode(&self) -> Vec<u8> {
        let fixed = [self.levels.start().0, self.levels.end().0, self.class];
        [&MAGIC[..], &fixed, &self.nonce, &self.tag_prefixes.to_le_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes, "bus handshake");
        if reader.bytes(MAGIC.len())? != MAGIC {
            return Err(reader.error("the peer does not speak the kvorum bus protocol"));
        }
        let levels = Level(reader.u8()?)..=Level(reader.u8()?);
        let (class, nonce) = (reader.u8()?, reader.array::<NONCE_BYTES>()?);
        // The oldest builds end here, and `check_fits` rejects them.
        let tag_prefixes = if *levels.end() < Level::LAST_RELEASE { 0 } else { reader.u64()? };
        Ok(Self { levels, class, nonce, tag_prefixes })
    }

    /// Rejects a peer that maps keys to different slots, or has no feature level in common with this node.
    fn check_fits(&self, theirs: &Self, own: &Own<'_>) -> Result<(), GreetingError> {
        let level = *if own.may_be_outdated { theirs.levels.start() } else { theirs.levels.end() };
        if level < Level::LAST_RELEASE {
            return refused(format!(
                "incompatible versions: one node works at feature level {level}: {UPGRADE_ADVICE}"
            ));
        }
        if self.tag_prefixes != theirs.tag_prefixes {
            return refused("the nodes have different values of hash-tag-prefixes: set the same on all nodes");
        }
        let needed = self.levels.start().max(theirs.levels.start());
        let known = self.levels.end().min(theirs.levels.end());
        if needed <= known {
            return Ok(());
        }
        refused(format!(
            "incompatible versions: one node works at feature level {needed}, but the other supports only levels \
             up to {known}; upgrade the older node"
        ))
    }
}

/// The role of a proof's sender. `Dialled` is the side that dialled, and `WasDialled` is the listener.
#[derive(Clone, Copy)]
enum Side {
    Dialled,
    WasDialled,
}

/// The handshake transcript, which the proofs authenticate.
struct Transcript(Vec<u8>);

impl Transcript {
    fn new(binding: &Binding) -> Self {
        Self(binding.to_vec())
    }

    fn add(&mut self, payload: &[u8]) {
        // The length prefix keeps different transcripts from having the same bytes.
        self.0.extend_from_slice(&(payload.len() as u64).to_le_bytes());
        self.0.extend_from_slice(payload);
    }

    fn with(&self, side: Side, introduction: &[u8]) -> Vec<u8> {
        let side: &[u8] = match side {
            Side::Dialled => b"kvorum bus: dialled    ",
            Side::WasDialled => b"kvorum bus: was dialled",
        };
        [side, &self.0, introduction].concat()
    }
}

struct Introduction<'a> {
    proofs: Vec<Proof>,
    cluster: u128,
    node: NodeId,
    /// The bytes after the proofs, which the proofs cover.
    proven: &'a [u8],
}

impl<'a> Introduction<'a> {
    fn encode(cluster: u128, node: NodeId, prove: impl FnOnce(&[u8]) -> Vec<Proof>) -> Vec<u8> {
        let proven = [&cluster.to_le_bytes()[..], &node.0.to_le_bytes()].concat();
        let proofs = prove(&proven);
        let count = u8::try_from(proofs.len()).expect("a node has few secrets");
        [&[count][..], proofs.as_flattened(), &proven].concat()
    }

    fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes, "bus authentication message");
        let proofs = (0..reader.u8()?).map(|_| reader.array::<PROOF_BYTES>()).collect::<Result<_, _>>()?;
        let proven = reader.clone().take_rest();
        Ok(Self { proofs, cluster: reader.u128()?, node: NodeId(reader.u64()?), proven })
    }
}

const NO_SECRET: &str = "one of the two nodes has no secret: set cluster-secret on all nodes";
const OTHER_SECRET: &str = "the nodes have different secrets: set the same cluster-secret on all nodes";

/// Verifies the peer's proofs, and returns the common secret. Returns an empty set if neither side has a secret.
fn check_secret(own: &Secrets, said: &[u8], proofs: &[Proof]) -> Result<Secrets, GreetingError> {
    if own.is_empty() && proofs.is_empty() {
        return Ok(Secrets::default());
    }
    if own.is_empty() || proofs.is_empty() {
        return refused(NO_SECRET);
    }
    own.shared(said, proofs).ok_or_else(|| GreetingError::Refused(OTHER_SECRET.to_owned()))
}

/// Returns whether both nodes are in the same cluster. Fails if they are in different clusters or have the same ID.
fn check_cluster(own: &Own<'_>, cluster: u128, node: NodeId) -> Result<bool, GreetingError> {
    if node == own.node && node.0 != 0 {
        return refused(
            "both nodes have the same id: one runs on a copy of the other's data directory, or this node \
             connected to itself at a former member's address",
        );
    }
    match (own.cluster, cluster) {
        (0, _) | (_, 0) => Ok(false),
        (ours, theirs) if ours == theirs => Ok(true),
        _ => refused("the nodes belong to different clusters"),
    }
}

pub(super) async fn greet<R, W>(
    reader: &mut FrameReader<R>,
    writer: &mut W,
    own: &Own<'_>,
    class: Class,
) -> Result<Peer, GreetingError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut said = Transcript::new(&own.binding);
    let ours = Opening::new(class.code())?;
    said.add(&ours.encode());
    send(writer, Kind::Hello, ours.encode()).await?;
    let payload = within_step(receive(reader, Side::Dialled)).await?;
    let opening = Opening::decode(&payload)?;
    ours.check_fits(&opening, own)?;
    said.add(&payload);

    let prove = |proven: &[u8]| own.secrets.prove(&said.with(Side::Dialled, proven));
    let introduction = Introduction::encode(own.cluster, own.node, prove);
    said.add(&introduction);
    send(writer, Kind::Hello, introduction).await?;
    let theirs = within_step(receive(reader, Side::Dialled)).await?;
    let theirs = Introduction::decode(&theirs)?;
    check_secret(own.secrets, &said.with(Side::WasDialled, theirs.proven), &theirs.proofs)?;
    let is_member = check_cluster(own, theirs.cluster, theirs.node)?;
    Ok(Peer { node: theirs.node, class, is_member, newest_level: *opening.levels.end() })
}

/// Returns the feature level in force on the node at `address`, or `None` if no node answers there. Exchanges only the
/// openings, so the answer is not authenticated by the secret.
pub(crate) async fn level_in_force_at(address: &str, tls: Option<&Tls>) -> Option<Level> {
    let socket = within_step(Socket::connect(address)).await.ok()?;
    let (reader, mut writer) = tokio::io::split(within_step(BusStream::dialled(socket, tls)).await.ok()?);
    // Every build answers an opening whose range includes its own.
    let ours = Opening { levels: Level::FIRST..=Level::OF_BUILD, ..Opening::new(Class::Forward.code()).ok()? };
    send(&mut writer, Kind::Hello, ours.encode()).await.ok()?;
    let payload = within_step(receive(&mut FrameReader::new(reader, GREETING_MAX_BYTES), Side::Dialled)).await.ok()?;
    Some(*Opening::decode(&payload).ok()?.levels.start())
}

/// Applies a timeout to one round trip of a dial. One timeout for the whole dial, which takes four round trips with
/// TLS, would exclude distant nodes.
pub(super) async fn within_step<T, E: From<io::Error>>(step: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    const STEP_MAX: std::time::Duration = std::time::Duration::from_secs(1);
    tokio::time::timeout(STEP_MAX, step).await.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
}

/// Runs the listener's side of the handshake. Sends the reason to a rejected peer.
pub(super) async fn answer<R, W>(
    reader: &mut FrameReader<R>,
    writer: &mut W,
    own: &Own<'_>,
) -> Result<Peer, GreetingError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let answered = run_listener_handshake(reader, writer, own).await;
    if let Err(GreetingError::Refused(why)) = &answered {
        send(writer, Kind::Refusal, why.clone().into_bytes()).await?;
    }
    answered
}

async fn run_listener_handshake<R, W>(
    reader: &mut FrameReader<R>,
    writer: &mut W,
    own: &Own<'_>,
) -> Result<Peer, GreetingError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut said = Transcript::new(&own.binding);
    let payload = receive(reader, Side::WasDialled).await?;
    let opening = Opening::decode(&payload)?;
    let ours = Opening::new(opening.class)?;
    ours.check_fits(&opening, own)?;
    let class = Class::from_code(opening.class);
    said.add(&payload);
    said.add(&ours.encode());
    send(writer, Kind::Hello, ours.encode()).await?;

    let payload = receive(reader, Side::WasDialled).await?;
    let theirs = Introduction::decode(&payload)?;
    let shared = check_secret(own.secrets, &said.with(Side::Dialled, theirs.proven), &theirs.proofs)?;
    let is_member = check_cluster(own, theirs.cluster, theirs.node)?;
    said.add(&payload);
    // Send the cluster ID only to a peer that has shown that it already knows the ID.
    let cluster = if is_member { own.cluster } else { 0 };
    let prove = |proven: &[u8]| shared.prove(&said.with(Side::WasDialled, proven));
    send(writer, Kind::Hello, Introduction::encode(cluster, own.node, prove)).await?;
    Ok(Peer { node: theirs.node, class, is_member, newest_level: *opening.levels.end() })
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), kind: Kind, payload: Vec<u8>) -> io::Result<()> {
    let frame = OutFrame::new(&Header::plain(kind), payload.into());
    write_frames(writer, &[frame].into(), || {}).await.map(|_bytes| ())
}

/// Reads the next handshake payload. Only the listener may send a refusal: the dialling side is not trusted yet.
async fn receive(reader: &mut FrameReader<impl AsyncRead + Unpin>, own: Side) -> Result<Bytes, GreetingError> {
    match reader.next(|_| {}, |_| true).await {
        Ok(Some((Header { kind: Kind::Hello, .. }, Some(payload)))) => Ok(payload),
        Ok(Some((Header { kind: Kind::Refusal, .. }, Some(why)))) if matches!(own, Side::Dialled) => {
            refused(String::from_utf8_lossy(&why))
        }
        Ok(Some(_)) => refused("the peer did not complete the handshake"),
        Ok(None) => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        // With TLS 1.3, the rejection of the dialler's certificate arrives after its TLS handshake has completed.
        Err(error) if Failure::of(&error) == Failure::RejectedByPeer => refused(Failure::explain(error).to_string()),
        // The bytes are not a valid frame, for example because only the peer uses TLS.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            refused(format!("invalid handshake: {error}; check that tls-cluster is the same on all nodes"))
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests;
