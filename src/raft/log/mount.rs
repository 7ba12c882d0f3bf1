//! Detects that the log's file system was mounted again while the machine kept running.
//!
//! A file system that fails, or whose device is detached, loses its unsynced writes as it would in a power loss, but the boot id
//! stays the same. So the file `MOUNT` names the instance of the file system that the log was last opened on.
//!
//! A mount id would not do: each start of a container has new ones, and would look like a loss. The kernel makes a directory in
//! sysfs for each mounted ext4, XFS or F2FS file system, and does not reuse its inode number. On other file systems, and without
//! sysfs, only a reboot is detected.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::record::BootId;

const MOUNT_FILE: &str = "MOUNT";
const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// The instance of the file system that a log is on, now and at the last start. Each is `BOOT-ID INSTANCE`.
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

    /// Whether the file system was mounted again within one boot.
    pub(super) fn has_changed(&self) -> bool {
        let [before, now] = [&self.before, &self.now].map(|text| text.as_deref().and_then(|text| text.split_once(' ')));
        before.zip(now).is_some_and(|(before, now)| before.0 == now.0 && before.1 != now.1)
    }

    /// Records the current instance. Not to be called before the log has recorded what it may lack.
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
