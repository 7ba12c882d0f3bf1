//! Restarts the process in place, for findings that only a fresh start can act on.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::cluster::restore::Stop;

/// Replaces this process by a new run of `arguments` if the error with which the server ended asks for that. Otherwise, and
/// if it fails, returns the error to report.
pub fn restart_if_needed(error: anyhow::Error, arguments: &[OsString]) -> anyhow::Error {
    // systemd has been told that the service is stopping, and would kill the new process. It restarts the service itself.
    let is_supervised = std::env::var_os("NOTIFY_SOCKET").is_some();
    let is_needed = error.downcast_ref::<Stop>().is_some_and(Stop::needs_restart) && !is_supervised;
    let Some((name, rest)) = arguments.split_first().filter(|_| is_needed) else { return error };
    let failure = match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(rest).exec(),
        Err(failure) => failure,
    };
    error.context(format!("cannot restart ({failure}); start the node again"))
}
