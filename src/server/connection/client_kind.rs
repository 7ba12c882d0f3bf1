//! Whether a connection belongs to a client that asks every node, or to one that takes its node for the whole server.
//!
//! The port decides, with one exception. `redis-cli --cluster` keeps the connection to the address on its command line, and
//! adds that node's keys to those of the others. It is known by its first commands: perhaps AUTH, then INFO and CLUSTER NODES.

/// What is known about the client of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::server) struct ClientKind {
    is_member: bool,
    /// How many of its first commands were those of `redis-cli --cluster`.
    matched: u64,
    has_sent_info: bool,
}

impl ClientKind {
    pub(in crate::server) fn new(is_member: bool) -> Self {
        Self { is_member, ..Self::default() }
    }

    /// Whether the node answers it as a member of a Redis Cluster.
    #[inline]
    pub(in crate::server) fn is_member(&self) -> bool {
        self.is_member
    }

    /// Notes that the connection's command with this number, from 1, is AUTH.
    pub(in crate::server) fn note_auth(&mut self, number: u64) {
        if number == 1 {
            self.matched = 1;
        }
    }

    /// The same for INFO without arguments.
    pub(in crate::server) fn note_info(&mut self, number: u64) {
        if number == self.matched + 1 && !self.has_sent_info {
            (self.matched, self.has_sent_info) = (number, true);
        }
    }

    /// The same for CLUSTER NODES, in a cluster that uses member ports.
    pub(in crate::server) fn note_nodes(&mut self, number: u64) {
        self.is_member |= self.has_sent_info && number == self.matched + 1;
    }
}
