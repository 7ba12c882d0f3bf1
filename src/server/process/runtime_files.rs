//! The umask, and the files that exist only while the process runs: the PID file, the Unix socket and a cache's
//! temporary directory.
//!
//! A file is removed at exit only if it still belongs to this process, because another server may have reused its path.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::Mutex;
use rustix::fs::Mode;
use rustix::process::umask;

use super::daemon;
use crate::settings::{Setting, Settings};

/// Where Redis writes the process ID of a daemon that has no `pidfile`.
const DAEMON_PIDFILE: &str = "/var/run/redis.pid";
/// A longer file is not a PID file.
const PIDFILE_MAX_BYTES: u64 = 32;
const OWNER_ONLY: Mode = Mode::RWXG.union(Mode::RWXO);

static INHERITED_UMASK: OnceLock<Mode> = OnceLock::new();
static CREATED: Mutex<Vec<Created>> = Mutex::new(Vec::new());
static TEMPORARY: Mutex<Option<tempfile::TempDir>> = Mutex::new(None);

enum Created {
    Pidfile(PathBuf),
    /// The open handle prevents the inode number from being reused.
    Socket(PathBuf, File),
}

/// Makes all files and directories created from now on, even by a storage engine, accessible only to their owner. The
/// PID file and the Unix socket set their own modes.
pub fn restrict_umask() {
    INHERITED_UMASK.get_or_init(|| umask(OWNER_ONLY));
}

/// Undoes [`restrict_umask`] before an `exec`.
pub(in crate::server) fn restore_umask() {
    umask(inherited_umask());
}

fn inherited_umask() -> Mode {
    INHERITED_UMASK.get().copied().unwrap_or(OWNER_ONLY)
}

/// Applies the umask that the program was started with to `mode`.
pub(in crate::server) fn masked(mode: u32) -> u32 {
    mode & !inherited_umask().bits()
}

/// Writes the PID file, if there should be one. As in Redis, a failure does not stop the server: the stock
/// configuration names a directory that only root can write to.
pub(in crate::server) fn write_pidfile(settings: &Settings) {
    let path = match &*settings.string(Setting::Pidfile) {
        "" if daemon::is_daemon() => PathBuf::from(DAEMON_PIDFILE),
        "" => return,
        name => settings.dir().join(name),
    };
    // Containers use `pidfile /dev/null` to disable the file.
    if path.metadata().is_ok_and(|file| file.file_type().is_char_device()) {
        return;
    }
    match write_pid(&path) {
        Ok(()) => CREATED.lock().push(Created::Pidfile(path)),
        Err(error) => tracing::warn!(path = %path.display(), %error, "cannot write the PID file"),
    }
}

fn write_pid(path: &Path) -> io::Result<()> {
    let is_new = !path.try_exists()?;
    if !is_new && read_pid(path)?.is_none() {
        return Err(io::Error::other("the file exists and is not a PID file"));
    }
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).custom_flags(libc::O_NOFOLLOW).open(path)?;
    if is_new {
        file.set_permissions(Permissions::from_mode(masked(0o644)))?;
    }
    file.write_all(format!("{}\n", std::process::id()).as_bytes())
}

/// Returns the digits in a PID file, or `None` for any other kind of file.
fn read_pid(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let metadata = path.symlink_metadata()?;
    if !metadata.is_file() || metadata.len() > PIDFILE_MAX_BYTES {
        return Ok(None);
    }
    let mut text = Vec::new();
    File::open(path)?.take(PIDFILE_MAX_BYTES).read_to_end(&mut text)?;
    Ok(Some(text.trim_ascii().to_vec()).filter(|digits| digits.iter().all(u8::is_ascii_digit)))
}

/// Registers the socket file that this process has just bound, for removal at exit.
pub(in crate::server) fn adopt_socket(path: &Path) -> io::Result<()> {
    let handle = OpenOptions::new().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path)?;
    CREATED.lock().push(Created::Socket(path.to_owned(), handle));
    Ok(())
}

/// Creates a private directory that is removed at exit.
pub(super) fn temporary_directory() -> io::Result<PathBuf> {
    Ok(TEMPORARY.lock().insert(tempfile::TempDir::with_prefix("kvorum-cache-")?).path().to_owned())
}

/// Removes all registered files, newest first.
pub(in crate::server) fn remove_all() {
    drop(TEMPORARY.lock().take());
    let created = std::mem::take(&mut *CREATED.lock());
    for file in created.iter().rev() {
        let (Created::Pidfile(path) | Created::Socket(path, _)) = file;
        if file.is_still_ours().unwrap_or(false)
            && let Err(error) = fs::remove_file(path)
        {
            tracing::warn!(path = %path.display(), %error, "cannot remove the file");
        }
    }
}

impl Created {
    fn is_still_ours(&self) -> io::Result<bool> {
        match self {
            Self::Pidfile(path) => Ok(read_pid(path)? == Some(std::process::id().to_string().into_bytes())),
            Self::Socket(path, handle) => {
                let (found, ours) = (path.symlink_metadata()?, handle.metadata()?);
                Ok((found.dev(), found.ino()) == (ours.dev(), ours.ino()))
            }
        }
    }
}
