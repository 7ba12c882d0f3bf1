//! Declarations of the commands that need the session, the settings or the process. The server layer implements them;
//! [`Handler::Server`](super::Handler::Server) identifies the implementation.

mod acl;
mod backup;
mod cluster;
mod connection;
mod diagnosis;
mod process;
mod pubsub;
mod restoring;
mod search;
mod sentinel;
mod tools;
mod traffic;
mod transactions;

pub(super) use acl::COMMANDS as ACL_COMMANDS;
pub(super) use backup::COMMANDS as BACKUP_COMMANDS;
pub(super) use cluster::COMMANDS as CLUSTER_COMMANDS;
pub(super) use connection::COMMANDS as CONNECTION_COMMANDS;
pub(super) use diagnosis::COMMANDS as DIAGNOSIS_COMMANDS;
pub(super) use process::COMMANDS as PROCESS_COMMANDS;
pub(super) use pubsub::COMMANDS as PUBSUB_COMMANDS;
pub(super) use restoring::COMMANDS as RESTORING_COMMANDS;
pub(super) use search::COMMANDS as SEARCH_COMMANDS;
pub(super) use tools::COMMANDS as TOOL_COMMANDS;
pub(super) use traffic::COMMANDS as TRAFFIC_COMMANDS;
pub(super) use transactions::COMMANDS as TRANSACTION_COMMANDS;
