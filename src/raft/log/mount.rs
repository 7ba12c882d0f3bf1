//! Detects that the log's file system was remounted without a reboot.
//!
//! A file system that fails, or whose device is detached, loses unsynced writes as in a power loss, but the boot ID
//! stays the same. So the file `MOUNT` identifies the instance of the file system on which the log was last opened.
//!
//! A mount ID is not suitable, because it changes with every container start. Instead, the instance is the inode number
//! of the sysfs directory that the kernel creates for each mounted ext4, XFS or F2FS file system, which is not reused.
//! On other file systems, or without sysfs, only a reboot is detected.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::record::BootId;

const MOUNT_FILE: &str = "MOUNT";
const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// The file system instance of a log, now and at the last start. Each has the form `BOOT-ID INSTANCE`.
pub(super) struct Mount {
    dir: PathBuf,
    before: Option<String>,
    now: Option<String>,
}

impl Mount {
    pub(super) fn read(dir: &Path, boot_id: &BootId) -> Self {
        let now = instance(dir).map(|instance| format!("{:032x} {instance}\n", u128::from_be_bytes(*boot_id)));
        Self { dir: dir.to_owned(), before: fs::read_to_string(dir.join(MOUNT_FILE)).ok(), now }
    }

    /// Returns whether the file system was remounted within the same boot.
    pub(super) fn has_changed(&self) -> bool {
        let [before, now] = [&self.before, &self.now].map(|text| text.as_deref().and_then(|text| text.split_once(' ')));
        before.zip(now).is_some_and(|(before, now)| before.0 == now.0 && before.1 != now.1)
    }

    /// Records the current instance. Must not be called until the log has recorded which groups may have lost entries.
    pub(super) fn record(&self) -> io::Result<()> {
        let Some(now) = self.now.as_ref().filter(|_| self.now != self.before) else { return Ok(()) };
        let temporary = self.dir.join(MOUNT_FILE).with_extension("tmp");
        let mut file = File::create(&temporary)?;
        file.write_all(now.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, self.dir.join(MOUNT_FILE))?;
        crate::disk::sync_dir(&self.dir)
    }
}

fn instance(dir: &Path) -> Option<u64> {
    let device = fs::metadata(dir).ok()?.dev();
    let link = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let target = fs::read_link(link).ok()?;
    let name = target.file_name()?;
    FILE_SYSTEMS.iter().find_map(|kind| Some(fs::metadata(Path::new("/sys/fs").join(kind).join(name)).ok()?.ino()))
}
