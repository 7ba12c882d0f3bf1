//! Who is where: what all nodes agree on, which shard owns which slot, and how a command gets to its shard's leader.
//!
//! Everything that is agreed on goes through a raft group of its own, the metadata, through the same code as the shards. So a
//! cluster of many nodes differs from one of a single node in the number of voters only.
//!
//! The files, lowest first. None imports one that stands below it:
//!
//! | file | what it is |
//! |---|---|
//! | [`ring`] | which shard owns which slot |
//! | [`records`] | nodes, shards, moves and jobs as the metadata have them |
//! | [`plan`] | where replicas and leaders should be; pure |
//! | `evidence` | the averages of the load that the coordinator keeps |
//! | [`metadata`] | the group that holds what is agreed on; [`state`], what it comes to; [`keyspace_records`], how it has the keyspaces |
//! | [`router`] | where a command is executed; [`merge`], one reply out of several shards'; `errors`, those that clients are answered with |
//! | [`subscriber`] | how the server of this node hears of changes |
//! | [`access`] | what nodes demand of each other before they talk |
//! | `reachability` | which nodes can connect to which |
//! | [`node`] | this node's part in the cluster; [`shard_factory`], how it opens replicas; `closed`, those that are not open |
//! | `services` | the numbers of the services on the bus |
//! | [`reroute`] | divides a batch anew whose slots have migrated |
//! | [`forward`] | commands for shards that another node leads |
//! | [`remote_wait`] | clients that wait at a shard's leader on another node |
//! | `observer` | who is there and who leads, for this node and for the log |
//! | [`ask`] | small questions between nodes, and changes of the metadata |
//! | `subscriptions` | who subscribes on other nodes; `publishing` carries messages there, `invalidations` changed keys |
//! | `clocks` | what time it is |
//! | [`replication`] | the hold of a live import; the counts of WAIT |
//! | `levels` | one feature level for all nodes |
//! | `keyspaces` | one list of keyspaces for all nodes |
//! | [`settings`] | settings that all nodes share |
//! | `addresses` | nodes find each other at new addresses |
//! | `reports` | each node's word on how it is; `survey`, the reports beside the metadata |
//! | `capacity` | the memory and disk of nodes, and the room that migrations reserve |
//! | `census` | the cores of the nodes, and the shards that are done with; `resharding` adds and retires shards by it |
//! | `founding` | the first members of a new shard; `membership`, all changes of them |
//! | `surplus` | deletes replicas that have moved away |
//! | [`leaders`] | hands leadership over: to where the layout has it, and before the node ends |
//! | [`restore`] | detects a restored or cloned data directory |
//! | `probes` | feeds `reachability`; by it, `step_down` takes leadership away from a node that cannot serve |
//! | `removed` | a removed node follows the metadata |
//! | `recovery` | mends replicas whose files, or whose memory of their votes, are lost |
//! | `replicas` | opens the replicas that this node keeps |
//! | [`join`] | how nodes become a cluster |
//! | `migration`, `owners` | slots go from shard to shard; who owns which slot |
//! | `progress` | jobs and plans in words and figures |
//! | [`orders`] | an operator adds, removes, replaces or drains a node |
//! | `coordinator` | decides for all nodes; `detector` finds failures for it, `scheduler` begins and ends moves |
//! | [`balancing`] | gathers the load, and evens it out |
//! | [`scrub`] | reads stored data in the background, and compares replicas |
//! | [`status`] | what an operator is shown |
//! | `controller` | makes this node what the metadata say, step by step; most steps have one of the files above |
//! | [`start`] | begins all services and tasks |
//! | [`conversion`] | a standalone server becomes the first node of a cluster |

pub mod access;
mod addresses;
pub mod ask;
pub mod balancing;
mod capacity;
mod catch_up;
mod census;
mod clocks;
mod closed;
mod controller;
pub mod conversion;
mod coordinator;
mod detector;
pub mod errors;
pub mod evictor;
mod evidence;
pub mod forward;
mod founding;
mod full_disks;
mod invalidations;
pub mod join;
pub mod keyspace_records;
mod keyspaces;
pub mod leaders;
mod levels;
mod membership;
pub mod merge;
pub mod metadata;
mod migration;
pub mod node;
mod observer;
pub mod orders;

pub mod owners;
pub mod plan;
mod probes;
mod progress;
mod publishing;
mod reachability;
pub mod records;
mod recovery;
pub mod remote_wait;
mod removed;
mod replicas;
pub mod replication;
mod reports;
pub mod reroute;
mod resharding;
pub mod restore;
pub mod ring;
pub mod router;
mod scheduler;
mod scripts;
pub mod scrub;
mod services;
pub mod settings;
pub mod shard_factory;
pub mod start;
pub mod state;
pub mod status;
mod step_down;
pub mod subscriber;
mod subscriptions;
mod surplus;
mod survey;
pub mod users;

pub use node::ClusterNode;
