//! Seeds the random numbers of openraft's runtime, which determine its election timeouts.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use openraft::impls::TokioRuntime;
use openraft::rt::AsyncRuntime;
use openraft::rt::deterministic_rng::DeterministicRng;

use super::chance;

type Deterministic = DeterministicRng<TokioRuntime>;
pub(in crate::raft) type SeededRng = <Deterministic as AsyncRuntime>::ThreadLocalRng;

pub(in crate::raft) fn seeded_rng() -> SeededRng {
    // Outside a simulation, use a fresh random seed.
    let seed = chance::draw().unwrap_or_else(entropy);
    let mut drawing = pin!(Deterministic::scope(seed, async { Deterministic::thread_rng() }));
    match drawing.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(rng) => rng,
        Poll::Pending => unreachable!("it waits for nothing"),
    }
}

fn entropy() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::default().hash_one(())
}
