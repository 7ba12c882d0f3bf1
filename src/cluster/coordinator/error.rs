//! The errors of creating a cluster, of an operator's orders, and of balancing.

use std::io;

use crate::bus::BusError;
use crate::cluster::metadata::MetadataError;
use crate::cluster::metadata::ring::RingError;
use crate::cluster::metadata::state::LayoutError;
use crate::cluster::node::errors::NodeError;
use crate::cluster::shared::error::SharedError;
use crate::datadir::DataDirError;
use crate::level::Level;
use crate::limits::SHARDS_MAX;
use crate::raft::MembershipError;

/// Why a cluster is not created, or a node does not join it.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The node is not empty, or may not replace a wiped one.
    #[error("this node cannot replace another node automatically")]
    NoReplacement,
    /// The invitation is for the node with this name.
    #[error("the node at this address is not {0}")]
    WrongNode(String),
    /// The invited node is in another cluster.
    #[error("node {0} belongs to another cluster")]
    InviteeInOtherCluster(String),
    /// This node is a member already, but has no metadata.
    #[error("this node has lost its metadata, and is recovering it from the other nodes")]
    MetadataLost,
    /// This node is in another cluster.
    #[error("this node belongs to another cluster")]
    InOtherCluster,
    /// The plan does not list this node.
    #[error("this node, {0}, is not in the cluster's list of nodes")]
    NotListed(String),
    /// A node's name is malformed.
    #[error("'{0}' is not a valid node name")]
    InvalidName(String),
    /// The plan lists a node twice.
    #[error("node {0} is listed twice")]
    DuplicateNode(String),
    /// This node has not opened the metadata.
    #[error("the metadata is not open")]
    MetadataNotOpen,
    /// A node has not reported its cores in time.
    #[error("node {0} did not report its core count in time")]
    CoresUnknown(String),
    /// A node has not reported its feature level in time.
    #[error("node {0} did not report its feature level in time")]
    LevelUnknown(String),
    /// The invited node refused, with this text.
    #[error("{0}")]
    Refused(String),
    /// The handshake with the node of this name and address failed.
    #[error("the handshake with node {0} at {1} failed: {2}")]
    NotAdmitted(String, String, BusError),
    /// The node of this name and address has not joined in time.
    #[error("node {0} at {1} did not join: {2}")]
    TimedOut(String, String, BusError),
    /// The first transaction was not applied here in time.
    #[error("timed out waiting for the metadata of the new cluster")]
    MetadataLate,
    /// The feature level was not raised in time.
    #[error("the feature level that all nodes support is not active yet")]
    LevelLate,
    /// Some shards have not elected a leader in time.
    #[error("{0} of {1} shards have no leader yet")]
    LeadersLate(usize, usize),
    /// The existing cluster has another ID.
    #[error("these nodes belong to another cluster")]
    OtherClusterExists,
    /// The existing cluster has the nodes at these addresses.
    #[error("the cluster already exists with different nodes: {}; use 'kvorum cluster add-node' to add a node", .0.join(", "))]
    OtherNodes(Vec<String>),
    /// The existing cluster has this number of shards.
    #[error("the cluster exists and has {0} shards; use 'kvorum cluster shards' to change the number")]
    OtherShardCount(usize),
    /// A request to the metadata or to another node failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The feature level cannot be enforced.
    #[error(transparent)]
    Shared(#[from] SharedError),
    /// The nodes, shards and replicas make no valid layout.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The metadata group failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// A raft group refused a change of its members or leader.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The data directory cannot be updated.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A blocking task panicked or was cancelled.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    /// Encoding, decoding or a file operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Why an operator's order is refused, or its outcome unknown.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    /// No usable node would be left.
    #[error("the last node of a cluster cannot be removed")]
    LastNode,
    /// The replication factor exceeds the number of usable nodes that would be left.
    #[error(
        "{0} replicas of each shard need {0} nodes, but only {1} would be usable: use 'kvorum cluster \
         replace', add a node first, or accept fewer replicas with --force"
    )]
    TooFewNodes(usize, usize),
    /// Draining the node would leave a shard without a leader.
    #[error("{0} has the only replica of shard {1} that can become leader")]
    OnlyLeader(String, u32),
    /// The node to be drained does not answer.
    #[error("{0} does not answer")]
    Silent(String),
    /// A word matches two nodes.
    #[error("{0} is ambiguous: specify {1} or {2}")]
    Ambiguous(String, String, String),
    /// A word matches no node.
    #[error("Unknown node {0}; 'kvorum cluster status' lists the names and addresses")]
    UnknownNode(String),
    /// A node's name is malformed.
    #[error("'{0}' is not a valid node name")]
    InvalidName(String),
    /// The node to be added was removed before.
    #[error("{0} was removed from this cluster: start it with an empty data directory")]
    WasRemoved(String),
    /// A job is removing the node to be added.
    #[error("{0} is leaving: run 'kvorum cluster cancel {1}' to keep it")]
    Leaving(String, u64),
    /// A member has the address of the node to be added.
    #[error("node {0} had the address {1}: use 'kvorum cluster replace {0} {1}'")]
    AddressInUse(String, String),
    /// A node that was declared dead answers.
    #[error("{0} is not dead, it still answers: omit --dead")]
    NotDead(String),
    /// The node to be removed does not answer, and was not declared dead.
    #[error("{0} does not answer: add --dead if it will not come back")]
    MayBeDead(String),
    /// The replacement is a member already.
    #[error("{0} is already a member: use 'kvorum cluster remove-node'")]
    AlreadyMember(String),
    /// The feature level is too low.
    #[error("this needs feature level {0}: upgrade all nodes first, and remove any max-feature-level")]
    NeedsLevel(Level),
    /// The number of shards is out of range.
    #[error("the number of shards must be between 1 and {SHARDS_MAX}")]
    ShardCount,
    /// No job has this number.
    #[error("there is no job {0}; 'kvorum cluster jobs' lists them")]
    UnknownJob(u64),
    /// The job has finished.
    #[error("job {0} is already done")]
    JobDone(u64),
    /// The cluster started the job by itself.
    #[error("the cluster would restart job {0} automatically: use 'kvorum cluster pause' to suspend it")]
    JobAutomatic(u64),
    /// The order may or may not have been committed.
    #[error("outcome unknown: {0}; it is safe to retry the command")]
    OutcomeUnknown(Box<OrderError>),
    /// The order kept conflicting with other changes.
    #[error("too many concurrent metadata changes; try again")]
    Contended,
    /// This node has not joined a cluster.
    #[error("this node is not in a cluster yet; run 'kvorum cluster create' to create one")]
    NoCluster,
    /// This node is no longer a member.
    #[error("this node was removed from its cluster; use --node to connect to another node")]
    Removed,
    /// A request to the metadata or to another node failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A new node did not join.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Encoding, decoding or a file operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Why the load is not described or balanced.
#[derive(Debug, thiserror::Error)]
pub enum BalanceError {
    /// This node no longer coordinates.
    #[error("the coordinator has changed; try again")]
    CoordinatorChanged,
    /// Other work comes first; with the description that a dry run shows.
    #[error("balancing has to wait: {0}")]
    Blocked(String),
    /// No load has been sampled yet.
    #[error("the load is not known yet; try again in ten seconds")]
    LoadUnknown,
    /// The plan was made for older metadata.
    #[error("the metadata was changed concurrently; try again")]
    Conflict,
    /// This node has not joined a cluster.
    #[error("this node is not in a cluster yet")]
    NoCluster,
    /// The feature level is too low.
    #[error("this needs feature level {0}: upgrade all nodes first, and remove any max-feature-level")]
    NeedsLevel(Level),
    /// Balancing is disabled.
    #[error("no load is measured while cluster-balance is off")]
    Off,
    /// The coordinator refused, with this text.
    #[error("{0}")]
    Refused(String),
    /// The answer does not match the question.
    #[error("unexpected reply from the coordinator")]
    UnexpectedAnswer,
    /// A request to the metadata or to another node failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The ring refused the assignment.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// Encoding, decoding or a file operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}
