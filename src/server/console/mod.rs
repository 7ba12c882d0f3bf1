//! The web console under `/console/` on the HTTP port: a static page, and the JSON that it polls.
//!
//! `routes` serves the embedded `assets/` and the API. `access` decides which peers are served, and `login` which user
//! a request acts as. `panels` assembles the state that this user may see. `cache` computes the expensive panels on the
//! worker threads, once for all viewers.
//!
//! # Invariants
//! - No request changes data, settings or users.
//! - Every API request is checked against the current users. A panel requires permission for the command that returns
//!   the same content.
//! - The HTTP thread never blocks on a store or another node, so the health checks stay responsive.
//! - The page inserts the server's strings as text, never as markup.

mod access;
mod cache;
mod history;
mod load;
mod login;
mod panels;
mod routes;
mod slow_log;

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Request, Response};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::limits::CONSOLE_HISTORY_STEP;
use crate::metrics::Pages;
use crate::server::monitoring::health::Health;

pub(super) struct Console {
    health: Arc<Health>,
    tokens: login::Tokens,
    history: Mutex<history::History>,
    sampling: load::Sampling,
    status: cache::Cache,
    load: cache::Cache,
    hot_keys: cache::Cache,
    backup: cache::Cache,
}

impl Console {
    /// Must be called on the worker runtime, because the caches spawn their work on the current runtime.
    pub(super) fn new(health: Arc<Health>) -> anyhow::Result<Arc<Self>> {
        let cache = || cache::Cache::new(Handle::current());
        Ok(Arc::new(Self {
            health,
            tokens: login::Tokens::new()?,
            history: Mutex::default(),
            sampling: load::Sampling::default(),
            status: cache(),
            load: cache(),
            hot_keys: cache(),
            backup: cache(),
        }))
    }
}

impl Pages for Console {
    fn serves(&self, request: &Request<Incoming>) -> bool {
        routes::serves(request)
    }

    fn answer(self: Arc<Self>, peer: IpAddr, request: Request<Incoming>) -> BoxFuture<'static, Response<String>> {
        Box::pin(async move { routes::answer(&self, peer, request).await })
    }

    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let Some(server) = self.health.server.get() else {
                    tokio::time::sleep(CONSOLE_HISTORY_STEP / 10).await;
                    continue;
                };
                self.history.lock().record(history::Totals::of(server));
                self.sampling.stop_if_unwatched(server);
                tokio::time::sleep(CONSOLE_HISTORY_STEP).await;
            }
        })
    }
}
