//! Decides whether a client is cluster-aware and queries every node, or treats its node as the whole server.
//!
//! A client counts as cluster-aware if it connects to the member port. So does `redis-cli --cluster` on the main port:
//! it keeps its connection to the address on its command line, and adds that node's keys to those of the other nodes.
//! It is recognized by its first commands: an optional AUTH, then INFO and CLUSTER NODES.

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::server) struct ClientKind {
    is_member: bool,
    /// How many of the connection's first commands match those of `redis-cli --cluster`.
    matched: u64,
    has_sent_info: bool,
}

impl ClientKind {
    pub(in crate::server) fn new(is_member: bool) -> Self {
        Self { is_member, ..Self::default() }
    }

    /// Returns whether the client counts as cluster-aware.
    #[inline]
    pub(in crate::server) fn is_member(&self) -> bool {
        self.is_member
    }

    /// Records an AUTH. `number` counts the connection's commands from 1.
    pub(in crate::server) fn note_auth(&mut self, number: u64) {
        if number == 1 {
            self.matched = 1;
        }
    }

    /// Records an INFO without arguments.
    pub(in crate::server) fn note_info(&mut self, number: u64) {
        if number == self.matched + 1 && !self.has_sent_info {
            (self.matched, self.has_sent_info) = (number, true);
        }
    }

    /// Records a CLUSTER NODES, in a cluster that uses member ports.
    pub(in crate::server) fn note_nodes(&mut self, number: u64) {
        self.is_member |= self.has_sent_info && number == self.matched + 1;
    }
}
