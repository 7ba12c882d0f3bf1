//! Restarts the process in place, for conditions that only a fresh start can resolve.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::fs::{MemfdFlags, memfd_create};

use super::{daemon, runtime_files};
use crate::cluster::restore::Stop;

/// Re-executes the process with `arguments` if the server's fatal error calls for a restart. Otherwise, or if that
/// fails, returns the error to report. `input` is the configuration, if it was read from stdin.
pub fn restart_if_needed(error: anyhow::Error, arguments: &[OsString], input: Option<&[u8]>) -> anyhow::Error {
    // Leave the restart to systemd: it was told that the service is stopping, so it would kill the new process.
    let is_supervised = std::env::var_os("NOTIFY_SOCKET").is_some();
    let is_needed = error.downcast_ref::<Stop>().is_some_and(Stop::needs_restart) && !is_supervised;
    let Some((name, rest)) = arguments.split_first().filter(|_| is_needed) else { return error };
    let failure = match command(name, rest, input) {
        Ok(mut command) => {
            daemon::report_started();
            runtime_files::restore_umask();
            command.exec()
        }
        Err(failure) => failure,
    };
    error.context(format!("cannot restart ({failure}); start the node again"))
}

fn command(name: &OsString, arguments: &[OsString], input: Option<&[u8]>) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(name).args(arguments);
    if daemon::is_daemon() {
        command.env(daemon::RESTARTED_DAEMON, std::process::id().to_string());
    }
    if let Some(input) = input {
        let mut copy = File::from(memfd_create("configuration", MemfdFlags::CLOEXEC)?);
        copy.write_all(input)?;
        copy.rewind()?;
        command.stdin(copy);
    }
    Ok(command)
}
