//! Spawning and joining with little generated code. tokio's tasks and `join_all` are compiled again for each type of
//! future, so these wrappers box the futures first.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, FutureExt, MaybeDone, maybe_done};
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_on(&Handle::current(), task)
}

pub(crate) fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    spawn_boxed(runtime, Box::pin(task))
}

#[inline(never)]
fn spawn_boxed<T: Send + 'static>(runtime: &Handle, task: BoxFuture<'static, T>) -> JoinHandle<T> {
    runtime.spawn(task)
}

pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work = move || {
        super::flush_cache_if_asked();
        work()
    };
    tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> T + Send>)
}

/// Like [`spawn_blocking`], but also boxes the result, so that all blocking work shares one task type.
pub(crate) fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking(spawn_blocking(|| Box::new(work()) as Box<dyn Any + Send>), PhantomData)
}

/// The future returned by [`run_blocking`]. Dropping it does not cancel the work.
pub(crate) struct Blocking<T>(JoinHandle<Box<dyn Any + Send>>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_ok(|result| *result.downcast().expect("the work returns a T"))
    }
}

/// Waits for futures concurrently, and returns their results in order.
pub(crate) fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut boxed = Vec::new();
    for future in futures {
        boxed.push(maybe_done(future.boxed()));
    }
    join_boxed(boxed)
}

fn join_boxed<'a, T: Send + 'a>(mut futures: Vec<MaybeDone<BoxFuture<'a, T>>>) -> BoxFuture<'a, Vec<T>> {
    Box::pin(async move {
        let mut untyped: Vec<&mut (dyn Future<Output = ()> + Send + Unpin)> = Vec::new();
        for future in &mut futures {
            untyped.push(future);
        }
        futures_util::future::join_all(untyped).await;
        let mut results = Vec::with_capacity(futures.len());
        for future in &mut futures {
            results.push(Pin::new(future).take_output().expect("the future has ended"));
        }
        results
    })
}
