//! `daemonize`: the server continues in a child process, detached from the terminal.
//!
//! The parent waits up to `START_WAIT` for the server to start or fail, and reports that through its exit code and
//! stderr. The child sends the result over a socket pair: a zero byte for success, or the error text.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tikv_jemalloc_ctl::background_thread;

use crate::settings::{Setting, Settings};

/// How long the parent waits for a server that is still loading its data. Init systems time out after about a minute.
const START_WAIT: Duration = Duration::from_secs(30);
/// The environment variable in which a restarting daemon passes on its process ID, so that it does not fork again.
pub(in crate::server) const RESTARTED_DAEMON: &str = "_KVORUM_DAEMON_PID";
const STARTED: &[u8] = b"\0";

static IS_DAEMON: AtomicBool = AtomicBool::new(false);
static PARENT: Mutex<Option<UnixStream>> = Mutex::new(None);

#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum DaemonError {
    #[error("cannot daemonize")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Failed(String),
    #[error("the server ended during its start; see its log")]
    Ended,
}

#[derive(PartialEq, Eq)]
pub(in crate::server) enum Role {
    Server,
    /// The child runs the server, and this process should exit.
    Parent,
}

/// Forks if `daemonize` is set, except under systemd or in a restarted daemon. Must be called before any thread starts.
pub(in crate::server) fn detach(settings: &Settings) -> Result<Role, DaemonError> {
    if !settings.bool(Setting::Daemonize) {
        return Ok(Role::Server);
    }
    if std::env::var_os("NOTIFY_SOCKET").is_some() {
        tracing::info!("'daemonize yes' is ignored: systemd supervises this process");
        return Ok(Role::Server);
    }
    if std::env::var(RESTARTED_DAEMON).is_ok_and(|pid| pid == std::process::id().to_string()) {
        IS_DAEMON.store(true, Relaxed);
        return Ok(Role::Server);
    }
    if settings.string(Setting::Logfile).is_empty() {
        tracing::warn!("with 'daemonize yes' and no logfile, the log is discarded");
    }
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    let (to_child, to_parent) = UnixStream::pair()?;
    io::stdout().flush()?;
    // jemalloc's threads would not survive the fork, so the child starts its own. A failure only delays freeing memory.
    let has_threads = background_thread::read().unwrap_or(false);
    let _ = background_thread::write(false);
    if !system::fork()? {
        drop(to_parent);
        return wait_for(to_child).map(|()| Role::Parent);
    }
    drop(to_child);
    IS_DAEMON.store(true, Relaxed);
    *PARENT.lock() = Some(to_parent);
    let _ = background_thread::write(has_threads);
    rustix::process::setsid().map_err(io::Error::from)?;
    system::replace_standard_streams(&null)?;
    Ok(Role::Server)
}

fn wait_for(mut child: UnixStream) -> Result<(), DaemonError> {
    child.set_read_timeout(Some(START_WAIT))?;
    let mut report = Vec::new();
    match child.read_to_end(&mut report) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        Err(error) => Err(error.into()),
        Ok(0) => Err(DaemonError::Ended),
        Ok(_) if report == STARTED => Ok(()),
        Ok(_) => Err(DaemonError::Failed(String::from_utf8_lossy(&report).into_owned())),
    }
}

pub(in crate::server) fn is_daemon() -> bool {
    IS_DAEMON.load(Relaxed)
}

/// Lets the waiting parent, if any, exit successfully.
pub(in crate::server) fn report_started() {
    report(STARTED);
}

/// Reports a daemon's fatal error to the log and to the waiting parent, because a daemon has no stderr.
pub fn report_failure(error: &anyhow::Error) {
    if is_daemon() {
        tracing::error!("exiting: {error:#}");
        report(format!("{error:#}").as_bytes());
    }
}

fn report(text: &[u8]) {
    if let Some(mut parent) = PARENT.lock().take() {
        // The parent may have stopped waiting.
        let _ = parent.write_all(text);
    }
}

mod system {
    #![allow(unsafe_code, reason = "the standard library cannot fork, or replace its standard streams")]

    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd;

    /// Returns `true` in the child.
    pub(in crate::server) fn fork() -> io::Result<bool> {
        // SAFETY: the process is single-threaded, so the child cannot inherit a lock that another thread holds.
        match unsafe { libc::fork() } {
            -1 => Err(io::Error::last_os_error()),
            pid => Ok(pid == 0),
        }
    }

    pub(in crate::server) fn replace_standard_streams(file: &File) -> io::Result<()> {
        for stream in [libc::STDIN_FILENO, libc::STDOUT_FILENO, libc::STDERR_FILENO] {
            // SAFETY: both descriptors are open, and the standard library uses the standard streams by number only.
            if unsafe { libc::dup2(file.as_raw_fd(), stream) } == -1 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }
}
