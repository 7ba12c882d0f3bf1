//! Creates the Unix socket for clients: its file, group and permissions.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{UnixListener, UnixSocket};

use crate::server::process::runtime_files;
use crate::settings::{Setting, Settings};

/// The longest path that fits into a socket address.
const PATH_MAX_BYTES: usize = 107;

#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum SocketError {
    #[error("the path is longer than {PATH_MAX_BYTES} bytes")]
    TooLong,
    #[error("the file exists and is not a socket")]
    NotSocket,
    #[error("another process is listening on it")]
    InUse,
    #[error("there is no group '{0}' (setting unixsocketgroup)")]
    UnknownGroup(String),
    #[error("cannot give it to the group '{0}' (setting unixsocketgroup): {1}")]
    Group(String, io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(in crate::server) fn path(settings: &Settings) -> Option<PathBuf> {
    let name = settings.string(Setting::Unixsocket);
    (!name.is_empty()).then(|| settings.dir().join(&*name))
}

/// Checks the socket's settings without creating anything. Returns the ID of its group, if one is set.
pub(in crate::server) fn check(settings: &Settings) -> Result<Option<u32>, SocketError> {
    if settings.string(Setting::Unixsocket).len() > PATH_MAX_BYTES {
        return Err(SocketError::TooLong);
    }
    let name = settings.string(Setting::Unixsocketgroup);
    let id = || groups::id(&name).or_else(|| name.parse().ok()).ok_or(SocketError::UnknownGroup(name.to_string()));
    (!name.is_empty()).then(id).transpose()
}

/// Returns the socket's directory if it does not exist and would not be created at startup.
pub(in crate::server) fn missing_directory(settings: &Settings) -> Option<PathBuf> {
    let path = path(settings)?;
    path.parent().filter(|parent| !parent.is_dir() && !settings.dir().starts_with(parent)).map(Path::to_owned)
}

/// Listens at [`path`]. No client can connect before the file has its group and permissions.
pub(in crate::server) fn listen(settings: &Settings, path: &Path, backlog: u32) -> Result<UnixListener, SocketError> {
    let (group, group_id) = (settings.string(Setting::Unixsocketgroup).to_string(), check(settings)?);
    let (address, _directory) = short_path(path)?;
    remove_stale(&address)?;
    let socket = UnixSocket::new_stream()?;
    socket.bind(&address)?;
    runtime_files::adopt_socket(path)?;
    if group_id.is_some() {
        std::os::unix::fs::lchown(path, None, group_id).map_err(|error| SocketError::Group(group, error))?;
    }
    let mode = settings.unix_socket_mode().unwrap_or_else(|| runtime_files::masked(0o777));
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok(socket.listen(backlog)?)
}

/// Returns a path to the same file that fits into a socket address, and the directory that must stay open while the
/// path is used. A short relative path can become too long when it is joined to `dir`.
fn short_path(path: &Path) -> io::Result<(PathBuf, Option<File>)> {
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) if path.as_os_str().len() > PATH_MAX_BYTES => {
            let directory = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(parent)?;
            Ok((Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name), Some(directory)))
        }
        _ => Ok((path.to_owned(), None)),
    }
}

/// Removes a socket that a killed process has left behind. Never removes any other file.
fn remove_stale(path: &Path) -> Result<(), SocketError> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
        Ok(file) if !file.file_type().is_socket() => return Err(SocketError::NotSocket),
        Ok(_) => {}
    }
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(fs::remove_file(path)?),
        // `WouldBlock` means a live listener whose backlog is full.
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error.into()),
        _ => Err(SocketError::InUse),
    }
}

/// The system's group database.
mod groups {
    #![allow(unsafe_code, reason = "only the C library knows all sources of groups")]

    use std::ffi::CString;
    use std::mem::MaybeUninit;

    /// Buffer size for a group's entry, which lists its members.
    const ENTRY_MAX_BYTES: usize = 1 << 20;

    pub(in crate::server) fn id(name: &str) -> Option<u32> {
        let name = CString::new(name).ok()?;
        let (mut group, mut found) = (MaybeUninit::<libc::group>::uninit(), std::ptr::null_mut());
        let mut strings = vec![0; ENTRY_MAX_BYTES];
        // SAFETY: all pointers are valid for the call, and the length is that of the buffer. Afterwards `found` is
        // null or points to `group`, which is then initialized.
        unsafe {
            libc::getgrnam_r(name.as_ptr(), group.as_mut_ptr(), strings.as_mut_ptr(), strings.len(), &raw mut found);
            found.as_ref().map(|group| group.gr_gid)
        }
    }
}
