//! Errors from cluster creation, operator orders and balancing.

use std::io;

use crate::bus::BusError;
use crate::cluster::metadata::MetadataError;
use crate::cluster::metadata::ring::RingError;
use crate::cluster::metadata::state::LayoutError;
use crate::cluster::node::errors::NodeError;
use crate::cluster::shared::error::SharedError;
use crate::datadir::DataDirError;
use crate::limits::SHARDS_MAX;
use crate::raft::MembershipError;

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// This node is not empty, or is not allowed to replace a wiped node.
    #[error("this node cannot replace another node automatically")]
    NoReplacement,
    #[error("the node at this address is not {0}")]
    WrongNode(String),
    #[error("node {0} belongs to another cluster")]
    InviteeInOtherCluster(String),
    #[error("this node has lost its metadata, and is recovering it from the other nodes")]
    MetadataLost,
    #[error("this node belongs to another cluster")]
    InOtherCluster,
    #[error("this node, {0}, is not in the cluster's list of nodes")]
    NotListed(String),
    #[error("'{0}' is not a valid node name")]
    InvalidName(String),
    #[error("node {0} is listed twice")]
    DuplicateNode(String),
    #[error("the metadata is not open")]
    MetadataNotOpen,
    #[error("node {0} did not report its feature level in time")]
    LevelUnknown(String),
    /// The invited node's reason for refusing.
    #[error("{0}")]
    Refused(String),
    /// Holds the node's name and address.
    #[error("the handshake with node {0} at {1} failed: {2}")]
    NotAdmitted(String, String, BusError),
    /// Holds the node's name and address.
    #[error("node {0} at {1} did not join: {2}")]
    TimedOut(String, String, BusError),
    #[error("timed out waiting for the metadata of the new cluster")]
    MetadataLate,
    #[error("the feature level that all nodes support is not active yet")]
    LevelLate,
    #[error("{0} of {1} shards have no leader yet")]
    LeadersLate(usize, usize),
    #[error("these nodes belong to another cluster")]
    OtherClusterExists,
    /// Holds the addresses of the existing cluster's nodes.
    #[error("the cluster already exists with different nodes: {}; use 'kvorum cluster add-node' to add a node", .0.join(", "))]
    OtherNodes(Vec<String>),
    #[error("the cluster exists and has {0} shards; use 'kvorum cluster shards' to change the number")]
    OtherShardCount(usize),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Shared(#[from] SharedError),
    #[error(transparent)]
    Layout(#[from] LayoutError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("the last node of a cluster cannot be removed")]
    LastNode,
    #[error(
        "{0} replicas of each shard need {0} nodes, but only {1} would be usable: use 'kvorum cluster \
         replace', add a node first, or accept fewer replicas with --force"
    )]
    TooFewNodes(usize, usize),
    #[error("{0} has the only replica of shard {1} that can become leader")]
    OnlyLeader(String, u32),
    #[error("{0} does not answer")]
    Silent(String),
    #[error("{0} is ambiguous: specify {1} or {2}")]
    Ambiguous(String, String, String),
    #[error("Unknown node {0}; 'kvorum cluster status' lists the names and addresses")]
    UnknownNode(String),
    #[error("'{0}' is not a valid node name")]
    InvalidName(String),
    #[error("{0} was removed from this cluster: start it with an empty data directory")]
    WasRemoved(String),
    #[error("{0} is leaving: run 'kvorum cluster cancel {1}' to keep it")]
    Leaving(String, u64),
    #[error("node {0} had the address {1}: use 'kvorum cluster replace {0} {1}'")]
    AddressInUse(String, String),
    #[error("{0} is not dead, it still answers: omit --dead")]
    NotDead(String),
    #[error("{0} does not answer: add --dead if it will not come back")]
    MayBeDead(String),
    #[error("{0} is already a member: use 'kvorum cluster remove-node'")]
    AlreadyMember(String),
    #[error("the number of shards must be between 1 and {SHARDS_MAX}")]
    ShardCount,
    #[error("there is no job {0}; 'kvorum cluster jobs' lists them")]
    UnknownJob(u64),
    #[error("job {0} is already done")]
    JobDone(u64),
    #[error("the cluster would restart job {0} automatically: use 'kvorum cluster pause' to suspend it")]
    JobAutomatic(u64),
    /// The order may or may not have been committed.
    #[error("outcome unknown: {0}; it is safe to retry the command")]
    OutcomeUnknown(Box<OrderError>),
    #[error("too many concurrent metadata changes; try again")]
    Contended,
    #[error("this node is not in a cluster yet; run 'kvorum cluster create' to create one")]
    NoCluster,
    #[error("this node was removed from its cluster; use --node to connect to another node")]
    Removed,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Debug, thiserror::Error)]
pub enum BalanceError {
    #[error("the coordinator has changed; try again")]
    CoordinatorChanged,
    /// Other work has priority. Holds the reason.
    #[error("balancing has to wait: {0}")]
    Blocked(String),
    #[error("the load is not known yet; try again in ten seconds")]
    LoadUnknown,
    #[error("the metadata was changed concurrently; try again")]
    Conflict,
    #[error("this node is not in a cluster yet")]
    NoCluster,
    #[error("no load is measured while cluster-balance is off")]
    Off,
    /// The coordinator's reason for refusing.
    #[error("{0}")]
    Refused(String),
    #[error("unexpected reply from the coordinator")]
    UnexpectedAnswer,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Ring(#[from] RingError),
    #[error(transparent)]
    Io(#[from] io::Error),
}
