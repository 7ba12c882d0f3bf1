//! Distinguishes I/O errors that indicate a damaged file from transient ones.

use std::io;

const EIO: i32 = 5;

/// Returns whether an error means that a file is corrupt or missing, so that retrying is useless. Running out of
/// memory, disk space or file descriptors, or lacking permission, does not count.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EIO)
        || matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_passes_is_no_damage() {
        // ENOENT, EIO.
        assert!([2, 5].into_iter().all(|code| is_damage(&io::Error::from_raw_os_error(code))));
        // EINTR, ENOMEM, EACCES, ENFILE, EMFILE, ENOSPC, EROFS, EDQUOT.
        let pass = [4, 12, 13, 23, 24, 28, 30, 122];
        assert!(!pass.into_iter().any(|code| is_damage(&io::Error::from_raw_os_error(code))));
        assert!(is_damage(&io::Error::new(io::ErrorKind::InvalidData, "a checksum")));
        assert!(!is_damage(&io::Error::other("anything")));
    }
}
