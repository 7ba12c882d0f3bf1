//! Errors that say that a file is damaged, and errors that pass.

use std::io;

/// What Linux returns when a sector cannot be read.
const EIO: i32 = 5;

/// Whether an error of a file says that its content is damaged or gone, so that trying again is of no use. A lack of
/// memory, of room, of file descriptors or of permission does not say so.
pub fn is_damage(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EIO)
        || matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_passes_is_no_damage() {
        // No such file, input/output error.
        assert!([2, 5].into_iter().all(|code| is_damage(&io::Error::from_raw_os_error(code))));
        // Interrupted, no memory, permission, too many open files (of the system, of the process), no room, read-only, quota.
        let pass = [4, 12, 13, 23, 24, 28, 30, 122];
        assert!(!pass.into_iter().any(|code| is_damage(&io::Error::from_raw_os_error(code))));
        assert!(is_damage(&io::Error::new(io::ErrorKind::InvalidData, "a checksum")));
        assert!(!is_damage(&io::Error::other("anything")));
    }
}
