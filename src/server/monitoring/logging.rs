//! Logging, with Redis's log levels.
//!
//! | `loglevel` | kvorum | libraries |
//! |---|---|---|
//! | `debug` | everything | debug and up; warnings and errors of openraft |
//! | `verbose` | debug and up | warnings and errors |
//! | `notice` | info and up | warnings and errors; errors of openraft |
//! | `warning` | warnings, errors and the audit trail | errors |
//! | `nothing` | nothing | nothing |
//!
//! openraft is filtered more strictly because it warns on every heartbeat to an unreachable peer.
//! `cluster/health/observer.rs` reports such a peer instead.
//!
//! Every event is one line: control characters in its message and fields are escaped here.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use super::failures::FailureLayer;
use crate::server::access::audit;
use crate::settings::{Setting, Settings};
use crate::types::text::{lines, one_line};

static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
static LOG_FILE: OnceLock<LogFile> = OnceLock::new();

struct LogFile {
    path: PathBuf,
    file: RwLock<Arc<File>>,
}

impl LogFile {
    /// Returns the log file, reopening it if it has been rotated. Rotation rules written for Redis send no signal,
    /// because Redis opens the file for each line.
    fn current(&self) -> Arc<File> {
        let identity = |found: io::Result<std::fs::Metadata>| found.ok().map(|it| (it.dev(), it.ino()));
        let open = identity(self.file.read().metadata());
        if identity(self.path.metadata()) != open {
            // On failure, the line goes to the old file.
            let _ = self.reopen();
        }
        Arc::clone(&self.file.read())
    }

    fn reopen(&self) -> io::Result<()> {
        let is_new = !self.path.exists();
        let file = open(&self.path)?;
        // A new file inherits the permissions of the previous one.
        if is_new {
            file.set_permissions(self.file.read().metadata()?.permissions())?;
        }
        *self.file.write() = Arc::new(file);
        Ok(())
    }
}

/// The destination of a log line: the current log file, or stdout if `None`.
struct Output(Option<Arc<File>>);

impl Output {
    fn now() -> Self {
        Self(LOG_FILE.get().map(LogFile::current))
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Some(file) => (&**file).write(bytes),
            None => io::stdout().write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &self.0 {
            Some(_) => Ok(()),
            None => io::stdout().flush(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoggingError {
    #[error("cannot open the log file '{path}'")]
    File { path: String, source: io::Error },
    #[error("logging is already initialized")]
    Twice,
}

/// Starts logging to `logfile`, or to stdout. Can be called only once per process.
pub(crate) fn start(settings: &Settings) -> Result<(), LoggingError> {
    let (filter, handle) = reload::Layer::new(targets(settings.word(Setting::Loglevel)));
    let path = settings.string(Setting::Logfile);
    let ansi = path.is_empty() && io::stdout().is_terminal();
    if !path.is_empty() {
        let failed = |source| LoggingError::File { path: path.to_string(), source };
        let path = std::path::absolute(settings.path(Setting::Logfile)).map_err(failed)?;
        if path.starts_with(settings.dir()) {
            crate::disk::create_dir_all(&settings.dir()).map_err(failed)?;
        }
        let file = RwLock::new(Arc::new(open(&path).map_err(failed)?));
        LOG_FILE.set(LogFile { path, file }).map_err(|_| LoggingError::Twice)?;
    }
    let fields = fmt::format::debug_fn(|out, field, value| match field.name() {
        "message" => write!(out, "{}", one_line(format_args!("{value:?}"))),
        name => write!(out, "{name}={}", one_line(format_args!("{value:?}"))),
    });
    // Do not report write errors: the reader of the log may simply have gone away.
    let layer = fmt::layer().with_target(false).with_ansi(ansi).with_writer(Output::now).log_internal_errors(false);
    let lines = layer.fmt_fields(fields.delimited(" ")).with_filter(filter);
    let failures = FailureLayer.with_filter(Targets::new().with_target(env!("CARGO_PKG_NAME"), LevelFilter::WARN));
    let started = tracing_subscriber::registry().with(lines).with(failures).try_init();
    started.map_err(|_| LoggingError::Twice)?;
    log_panics();
    FILTER.set(handle).map_err(|_| LoggingError::Twice)
}

/// The message with which tokio panics in a task that returns from `block_in_place` after its runtime has shut down,
/// and then awaits a timer. This is harmless: runtimes shut down only once all writes are on disk or have failed.
const RUNTIME_ENDED: &str = "A Tokio 1.x context was found, but it is being shutdown.";

/// Installs a hook that reports panics to the log and to stderr. Rust's default hook would print any user data that a
/// message quotes.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        if panic.payload_as_str() == Some(RUNTIME_ENDED) {
            return;
        }
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or_default();
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = without_data(panic.payload_as_str().unwrap_or("no message"));
        tracing::error!(thread, place, "internal error (panic): {message}");
        let backtrace = Backtrace::capture();
        let stack = if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
        let _ = write!(io::stderr(), "thread '{thread}' panicked at {place}:\n{}\n{stack}", one_line(message));
    }));
}

/// Truncates a panic message before any data that it may quote: a `Debug` string or byte list, or the text in a `str`
/// slicing error.
fn without_data(message: &str) -> String {
    let start = ["\"", "[", " of `", " slicing `", " inside '"].iter().filter_map(|mark| message.find(mark)).min();
    start.map_or_else(|| message.to_owned(), |start| format!("{}…", &message[..start]))
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

/// Writes raw lines to the log, without a timestamp or level.
pub(crate) fn print(text: &str) {
    let mut output = Output::now();
    // Ignore errors: the reader may have gone away.
    let _ = output.write_all(lines(text).to_string().as_bytes()).and_then(|()| output.flush());
}

pub(crate) fn reopen() {
    let Some(log) = LOG_FILE.get() else { return };
    match log.reopen() {
        Ok(()) => tracing::info!(path = %log.path.display(), "reopened the log file"),
        Err(error) => tracing::error!(path = %log.path.display(), %error, "cannot reopen the log file"),
    }
}

/// Applies a changed `loglevel`. A no-op if [`start`] was not called.
pub(crate) fn apply_level(settings: &Settings) {
    if let Some(handle) = FILTER.get() {
        // This fails only if the subscriber is gone, in which case nothing is logged anyway.
        let _ = handle.reload(targets(settings.word(Setting::Loglevel)));
    }
}

fn targets(loglevel: &str) -> Targets {
    let (own, others) = match loglevel {
        "debug" => (LevelFilter::TRACE, LevelFilter::DEBUG),
        "verbose" => (LevelFilter::DEBUG, LevelFilter::WARN),
        "warning" => (LevelFilter::WARN, LevelFilter::ERROR),
        "nothing" => (LevelFilter::OFF, LevelFilter::OFF),
        _ => (LevelFilter::INFO, LevelFilter::WARN),
    };
    let of_raft = others.min(if own == LevelFilter::INFO { LevelFilter::ERROR } else { LevelFilter::WARN });
    let of_audit = if own == LevelFilter::OFF { own } else { LevelFilter::INFO };
    Targets::new().with_default(others).with_targets([
        ("openraft", of_raft),
        (audit::TARGET, of_audit),
        (env!("CARGO_PKG_NAME"), own),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_messages_lose_the_data_that_they_quote() {
        let (text, end) = (String::from("secret"), std::hint::black_box(9));
        let sliced = std::panic::catch_unwind(|| text[..end].len()).unwrap_err();
        assert!(!without_data(sliced.downcast_ref::<String>().unwrap()).contains("secret"));
        assert_eq!(without_data("a name: Invalid { bytes: [115, 101] }"), "a name: Invalid { bytes: …");
        assert_eq!(without_data("left: \"secret\""), "left: …");
        assert_eq!(without_data("the len is 3 but the index is 5"), "the len is 3 but the index is 5");
    }

    #[test]
    fn levels_of_the_server_and_of_libraries() {
        let enabled = |loglevel, target, level| targets(loglevel).would_enable(target, &level);
        assert!(enabled("notice", "kvorum::server", tracing::Level::INFO));
        assert!(!enabled("notice", "kvorum::server", tracing::Level::DEBUG));
        assert!(!enabled("notice", "openraft", tracing::Level::INFO));
        assert!(enabled("notice", "heed", tracing::Level::WARN));
        assert!(!enabled("notice", "openraft::core", tracing::Level::WARN));
        assert!(enabled("notice", "openraft", tracing::Level::ERROR));
        assert!(enabled("verbose", "openraft", tracing::Level::WARN));
        assert!(!enabled("debug", "openraft", tracing::Level::INFO));
        assert!(enabled("debug", "kvorum", tracing::Level::TRACE));
        assert!(!enabled("nothing", "kvorum", tracing::Level::ERROR));
    }

    #[test]
    fn a_task_that_outlives_its_runtime_ends_with_the_known_panic() {
        use std::sync::mpsc::channel;
        use std::time::Duration;

        let runtime = crate::runtime::start_threads("ending", 1).unwrap();
        let (has_begun, begun) = channel();
        let task = runtime.spawn(async move {
            crate::runtime::block_in_place(|| {
                has_begun.send(()).unwrap();
                let mut context = std::task::Context::from_waker(std::task::Waker::noop());
                for _ in 0..60_000 {
                    let _ = std::pin::pin!(tokio::time::sleep(Duration::from_secs(60))).poll(&mut context);
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
        });
        begun.recv().unwrap();
        runtime.shutdown_background();
        let ended = tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task);
        let panic = ended.unwrap_err().into_panic();
        let text = panic.downcast_ref::<&str>().copied().or(panic.downcast_ref::<String>().map(String::as_str));
        assert_eq!(text, Some(RUNTIME_ENDED));
    }
}
