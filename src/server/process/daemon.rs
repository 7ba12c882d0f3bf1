//! `daemonize`: the server goes on in a child process, detached from its terminal.
//!
//! The parent waits until the server is ready or has failed, so that its exit code and standard error tell which. The child
//! reports over a socket pair: a zero byte for success, or the text of the error.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tikv_jemalloc_ctl::background_thread;

use crate::settings::{Setting, Settings};

/// How long the parent waits for a server that is loading its data. Init systems give up on a command after a minute or so.
const START_WAIT: Duration = Duration::from_secs(30);
/// The variable in which a daemon that restarts itself passes on its process ID, so that it does not fork again.
pub(in crate::server) const RESTARTED_DAEMON: &str = "_KVORUM_DAEMON_PID";
const STARTED: &[u8] = b"\0";

static IS_DAEMON: AtomicBool = AtomicBool::new(false);
/// The way to the parent, while it waits.
static PARENT: Mutex<Option<UnixStream>> = Mutex::new(None);

/// Why the daemon does not run.
#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum DaemonError {
    #[error("cannot daemonize")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Failed(String),
    #[error("the server ended during its start; see its log")]
    Ended,
}

/// What the calling process is after [`detach`].
#[derive(PartialEq, Eq)]
pub(in crate::server) enum Role {
    /// It runs the server.
    Server,
    /// Its child runs the server, and it has nothing left to do.
    Parent,
}

/// Forks if the settings ask for it. Call this before the program starts a thread.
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
    // jemalloc's threads would not survive the fork, so the child starts its own. If that fails, memory is only returned later.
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

/// Whether this process has detached from its terminal.
pub(in crate::server) fn is_daemon() -> bool {
    IS_DAEMON.load(Relaxed)
}

/// Lets the parent exit with success, if there is one that waits.
pub(in crate::server) fn report_started() {
    report(STARTED);
}

/// Tells the log and a parent that waits why a daemon ends: it has no standard error.
pub fn report_failure(error: &anyhow::Error) {
    if is_daemon() {
        tracing::error!("exiting: {error:#}");
        report(format!("{error:#}").as_bytes());
    }
}

fn report(text: &[u8]) {
    if let Some(mut parent) = PARENT.lock().take() {
        // It may have stopped waiting.
        let _ = parent.write_all(text);
    }
}

mod system {
    #![allow(unsafe_code, reason = "the standard library cannot fork, or replace its standard streams")]

    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd;

    /// Returns true in the child.
    pub(in crate::server) fn fork() -> io::Result<bool> {
        // SAFETY: the process has one thread, so the child inherits no lock that nobody will release.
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
