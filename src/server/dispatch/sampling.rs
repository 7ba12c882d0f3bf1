//! Finds out which requests of a turn would [cross shards](crate::stats::crossing) if there were many.

use super::dispatcher::Dispatcher;
use super::request::Request;
use crate::command::{CommandSpec, Flags, Handler, ServerCommand, keys_of};
use crate::stats::crossing::Requests;
use crate::types::Slot;
use crate::types::slot::slot_of;

/// The slots of some keys.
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
            // Its keys could be anywhere.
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

/// The requests of a turn so far.
#[derive(Default)]
pub(super) struct Sample {
    weight: u64,
    requests: Requests,
    /// Of the requests that have to take effect in order.
    ordered: Span,
}

impl Dispatcher<'_> {
    /// Samples this turn, if its number is drawn.
    #[inline]
    pub(in crate::server) fn draw_sample(&mut self) {
        let weight = self.server.counters.crossing.draw(self.rng.next_u64() as u32);
        self.sample = weight.map(|weight| Box::new(Sample { weight, ..Sample::default() }));
    }

    #[cold]
    pub(super) fn add_to_sample(&mut self, Request { session, spec, args, .. }: &Request<'_>) {
        let Some(sample) = &mut self.sample else { return };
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
        sample.requests.all += count;
        if self.server.may_transact(session) {
            sample.requests.crossing += if span == Span::Several { count } else { 0 };
            if self.server.wants_order(session) {
                sample.ordered = sample.ordered.and(span);
            }
        }
    }

    #[cold]
    pub(super) fn end_sample(&mut self) {
        let Some(Sample { weight, mut requests, ordered }) = self.sample.take().map(|sample| *sample) else { return };
        if ordered == Span::Several {
            requests.crossing = requests.all;
        }
        self.server.counters.crossing.add(weight, requests);
    }
}
