//! Serves `/metrics`, `/healthz`, `/readyz` and further [`Pages`]. A connection carries one request, with a time limit.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either};
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::exposition::Exposition;
use crate::bus::Lobby;
use crate::limits::{HTTP_CONNECTIONS_MAX, HTTP_REQUEST_MAX_BYTES, HTTP_TIMEOUT};
use crate::runtime::{self, spawn_on};
use crate::stats::problems::Problems;

const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Supplies the port's data. No method may wait for long.
pub(crate) trait Source: Send + Sync + 'static {
    fn write_metrics(&self, page: &mut Exposition);
    /// Returns the problems that the status would show, or `None` if they are not known yet.
    fn problems(&self) -> BoxFuture<'_, Option<Problems>>;
    /// Returns the reason why the process needs a restart, if any. Used by `/healthz`.
    fn why_broken(&self) -> Option<String>;
    /// Returns the reason why clients should use another node, if any. Used by `/readyz`.
    fn why_not_ready(&self) -> Option<String>;
}

/// Additional paths on the port. Their futures run on the port's thread, so they must not block.
pub(crate) trait Pages: Send + Sync + 'static {
    fn serves(&self, request: &Request<Incoming>) -> bool;
    fn answer(self: Arc<Self>, peer: IpAddr, request: Request<Incoming>) -> BoxFuture<'static, Response<String>>;
    /// Runs background work for as long as the port is open.
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// The HTTP server. Dropping it stops the server.
pub(crate) struct HttpPort {
    stop: Arc<Notify>,
    thread: Option<JoinHandle<()>>,
}

impl HttpPort {
    /// Starts to serve `listener` on a new thread.
    pub(crate) fn start(
        listener: TcpListener,
        source: Arc<dyn Source>,
        pages: Option<Arc<dyn Pages>>,
    ) -> io::Result<Self> {
        let listener = listener.into_std()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        {
            let _inside = runtime.enter();
            if let Some(pages) = &pages {
                spawn_on(runtime.handle(), Arc::clone(pages).run());
            }
            spawn_on(runtime.handle(), accept_forever(TcpListener::from_std(listener)?, source, pages));
        }
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        let thread = std::thread::Builder::new().name("http".to_owned());
        Ok(Self { stop, thread: Some(thread.spawn(move || runtime.block_on(stopped.notified()))?) })
    }
}

impl Drop for HttpPort {
    fn drop(&mut self) {
        self.stop.notify_one();
        // Any panic has already been logged.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

async fn accept_forever(listener: TcpListener, source: Arc<dyn Source>, pages: Option<Arc<dyn Pages>>) {
    let lobby = Lobby::new(HTTP_CONNECTIONS_MAX, HTTP_TIMEOUT);
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let (place, source, pages) = (lobby.enter(peer.ip()), Arc::clone(&source), pages.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            let response = match pages.clone().filter(|pages| pages.serves(&request)) {
                Some(pages) => Either::Left(pages.answer(peer.ip(), request)),
                None => Either::Right(answer(Arc::clone(&source), request.into_parts().0)),
            };
            async { Ok::<_, Infallible>(response.await) }
        });
        let mut options = http1::Builder::new();
        options.keep_alive(false).half_close(true).max_buf_size(HTTP_REQUEST_MAX_BYTES);
        let connection = options.serve_connection(TokioIo::new(stream), service);
        runtime::spawn(async move {
            tokio::select! {
                _ = connection => {}
                () = place.is_lost() => {}
            }
        });
        // Yield, so that an evicted connection can release its file descriptor.
        tokio::task::yield_now().await;
    }
}

async fn answer(source: Arc<dyn Source>, Parts { method, uri, .. }: Parts) -> Response<String> {
    let verdict = |problem: Option<String>| match problem {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, problem + "\n"),
    };
    let (status, body) = match uri.path() {
        _ if method != Method::GET && method != Method::HEAD => (StatusCode::METHOD_NOT_ALLOWED, String::new()),
        "/healthz" => verdict(source.why_broken()),
        "/readyz" => verdict(source.why_not_ready()),
        "/metrics" => {
            let mut page = Exposition::default();
            if let Some(problems) = source.problems().await {
                page.problems(&problems);
            }
            source.write_metrics(&mut page);
            (StatusCode::OK, page.into_text())
        }
        _ => (StatusCode::NOT_FOUND, "not found; try /metrics, /healthz or /readyz\n".to_owned()),
    };
    let head = Response::builder().status(status).header(ALLOW, "GET, HEAD");
    head.header(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8").body(body).expect("the headers are constants")
}
