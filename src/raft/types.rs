//! The types that openraft is instantiated with.

use std::fmt;

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::raft::responder::Responder;

pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type EntryPayload = openraft::alias::PayloadOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, PeerNode>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
/// A callback for when entries are as durable as the fsync policy requires.
pub type Flushed = openraft::storage::IOFlushed<TypeConfig>;

/// The node ID in the leader ID of entries written without a core (`direct`). openraft requires a new leader's ID, a
/// term and a node ID, to be greater than that of the last entry. Every real node ID is greater than this one, so a
/// core can take over in the same term.
pub(super) const DIRECT_LEADER: u64 = 0;

/// The content of a proposal. Opaque to everything but the state machine.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload(pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The data that a membership stores for each node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerNode {
    /// The `host:port` of the node's bus. Empty for a standalone server.
    pub(crate) bus_address: String,
}

/// Binds all type parameters of openraft.
///
/// Leader IDs contain the node as well as the term, so two candidates in one term do not block each other. This is
/// openraft's default and best tested mode.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = ();
    type NodeId = u64;
    type Node = PeerNode;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, PeerNode>;
    type Payload = openraft::EntryPayload<Payload, Membership>;
    type Entry = openraft::Entry<Self::LeaderId, Self::Payload>;
    type AsyncRuntime = super::async_runtime::RaftRuntime;
    type Responder<T>
        = ProposalResponder<T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Runs a callback with the outcome of a proposal, directly on the task that applied or rejected it, which avoids a
/// channel and a wake-up. If there is no outcome, the callback is dropped without being called.
pub struct ProposalResponder<T>(Box<dyn FnOnce(T) + Send>);

impl<T> ProposalResponder<T> {
    pub(crate) fn new(callback: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(callback))
    }
}

impl<T> Responder<TypeConfig, T> for ProposalResponder<T>
where
    T: openraft::OptionalSend + 'static,
{
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}
