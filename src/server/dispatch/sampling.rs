//! Samples how many requests would [cross shards](crate::stats::crossing) if there were many shards.

use super::plan::Mode;
use crate::command::{CommandSpec, Flags, Handler, ServerCommand, keys_of};
use crate::server::connection::session::Session;
use crate::stats::crossing::{CrossingStats, Requests};
use crate::types::Slot;
use crate::types::slot::slot_of;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Span {
    #[default]
    Nothing,
    One(Slot),
    Several,
}

impl Span {
    fn of(spec: &CommandSpec, args: &[&[u8]]) -> Self {
        let keys = keys_of(spec, args).unwrap_or_default();
        if keys.is_empty() && spec.flags.has(Flags::SCRIPT) {
            // A script without declared keys may use any key.
            return Self::Several;
        }
        keys.iter().map(|&(at, _)| Self::One(slot_of(args[at]))).fold(Self::Nothing, Self::and)
    }

    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Nothing, any) | (any, Self::Nothing) => any,
            _ if self == other => self,
            _ => Self::Several,
        }
    }
}

#[derive(Default)]
pub(super) struct Sample {
    weight: u64,
    requests: Requests,
    /// The combined span of the requests that must take effect in order.
    ordered: Span,
}

impl Sample {
    /// Returns a new sample if `random` selects the requests that the connection dispatches before its next await.
    #[inline]
    pub(super) fn draw(stats: &CrossingStats, random: u32) -> Option<Box<Self>> {
        stats.draw(random).map(|weight| Box::new(Self { weight, ..Self::default() }))
    }

    #[cold]
    pub(super) fn add(&mut self, mode: &Mode<'_>, session: &Session, spec: &CommandSpec, args: &[&[u8]]) {
        let (span, count) = match &session.transaction {
            Some(transaction) if matches!(spec.handler, Handler::Server(ServerCommand::Exec)) => {
                let spans = transaction.commands.iter().map(|queued| Span::of(queued.spec, &queued.borrowed()));
                (spans.fold(Span::Nothing, Span::and), transaction.commands.len() as u64)
            }
            Some(_) => return,
            None => (Span::of(spec, args), 1),
        };
        if span == Span::Nothing {
            return;
        }
        self.requests.all += count;
        if mode.may_transact() {
            self.requests.crossing += if span == Span::Several { count } else { 0 };
            if mode.is_ordered {
                self.ordered = self.ordered.and(span);
            }
        }
    }

    #[cold]
    pub(super) fn end(mut self, stats: &CrossingStats) {
        if self.ordered == Span::Several {
            self.requests.crossing = self.requests.all;
        }
        stats.add(self.weight, self.requests);
    }
}
