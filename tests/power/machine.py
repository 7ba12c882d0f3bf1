"""A machine that can lose its power, for one server process: a disk, and a boot that ends with the power.

The disk is a file system in an image. A loss of power stops the process, then the file system, by the request with which the
authors of ext4 and xfs test theirs (`EXT4_IOC_SHUTDOWN`): from that moment on nothing is written to the image, neither data
that only memory has nor the file system's own journal. The image is then mounted anew, which replays the journal.

The kernel may write any page at any time, so before the end some pages of some files are written, others not, in no order
([Machine.spill]).

Every loss is checked to be one: of two files written just before, the synced one must be there, and the other not.

The process sees another boot id after each loss: a file lies over the kernel's, in its own view of the mounted file systems.
All mounts are in a namespace of this tool, so they end with it, however it ends.
"""

import ctypes
import fcntl
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time
import uuid
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent.parent / "scripts"))
from harness import HOST, Server  # noqa: E402

DISK_MIB = 512
MEMORY_KIB_MAX = 3 << 20
BOOT_ID = "/proc/sys/kernel/random/boot_id"
# From linux/sched.h, linux/fs.h and fs/ext4/ext4.h.
CLONE_NEWNS = 0x20000
SYNC_FILE_RANGE_WRITE_AND_WAIT = 7
IOC_SHUTDOWN = 2 << 30 | 4 << 16 | ord("X") << 8 | 125
SHUTDOWN_WITHOUT_FLUSH = 2
PAGE = 4096
LIBC = ctypes.CDLL(None, use_errno=True)


def filesystems() -> list:
    """Those whose disks can be made here."""
    return [name for name in ("ext4", "xfs") if shutil.which(f"mkfs.{name}")]


class Unable(Exception):
    """This machine does not let us mount images."""


def run(*command, within_s: float = 60.0):
    """Runs a program; raises with what it printed."""
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=within_s)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))}: {done.stderr.strip()}")


def prepare(directory: Path, disks: int):
    """Makes room for images at a directory, in memory, and sees whether they can be mounted."""
    if os.geteuid() != 0:
        raise Unable("mounting a disk image needs root")
    try:
        if LIBC.unshare(CLONE_NEWNS) != 0:
            raise OSError(ctypes.get_errno(), "unshare")
        run("mount", "--make-rprivate", "/")
        run("mount", "-t", "tmpfs", "-o", f"size={disks * DISK_MIB}m,mode=700", "kvorum-power", directory)
        # What is unmounted here must go from the processes' views as well.
        run("mount", "--make-shared", directory)
        trial = Disk(directory / "trial", "ext4")
        trial.lose_power()
        trial.delete()
    except (OSError, RuntimeError) as error:
        raise Unable(str(error)) from error


def release(directory: Path):
    """Gives back what [prepare] made; a mount that is still in use ends with this process."""
    subprocess.run(["umount", "-l", str(directory)], capture_output=True)
    shutil.rmtree(directory, ignore_errors=True)


class Disk:
    """A file system in an image."""

    def __init__(self, directory: Path, filesystem: str):
        self.image, self.path, self.filesystem = directory / "image", directory / "disk", filesystem
        self.ballast = self.path / "ballast"
        self.path.mkdir(parents=True)
        with open(self.image, "wb") as file:
            file.truncate(DISK_MIB << 20)
        run(f"mkfs.{filesystem}", "-q", self.image)
        self.losses = 0
        self.mount()

    def mount(self):
        """Mounts it; the file system replays its journal."""
        run("mount", "-t", self.filesystem, "-o", "loop,noatime", self.image, self.path)

    def unmount(self):
        """Unmounts it, as soon as the process that used it is gone for the kernel too."""
        deadline = time.monotonic() + 20
        while True:
            try:
                return run("umount", self.path)
            except RuntimeError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.005)

    def write_controls(self):
        """Writes one file that must outlive the loss, and one that must not; not on a full disk, where the kernel makes room by writing."""
        self.has_controls = not self.ballast.exists()
        if not self.has_controls:
            return
        for name in ("synced", "unsynced"):
            with open(self.path / name, "wb") as file:
                file.write(b"x" * PAGE)
                file.flush()
                if name == "synced":
                    os.fsync(file.fileno())

    def fill(self):
        """Leaves no room for anybody else."""
        size, at = DISK_MIB << 20, 0
        with open(self.ballast, "wb") as file:
            while size >= PAGE:
                try:
                    os.posix_fallocate(file.fileno(), at, size)
                    at += size
                except OSError:
                    size //= 2

    def stop(self):
        """Lets nothing more reach the image."""
        directory = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(directory, IOC_SHUTDOWN, struct.pack("I", SHUTDOWN_WITHOUT_FLUSH))
        finally:
            os.close(directory)

    def check_controls(self):
        """Checks that the last loss was one."""
        self.losses += 1
        self.ballast.unlink(missing_ok=True)
        if not self.has_controls:
            return
        synced, unsynced = self.path / "synced", self.path / "unsynced"
        if not synced.exists() or synced.read_bytes() != b"x" * PAGE:
            raise RuntimeError("the test's disk has lost a file that was synced")
        if unsynced.exists() and unsynced.stat().st_size > 0:
            raise RuntimeError("no loss of power: the disk has a file that was never synced")
        synced.unlink()
        unsynced.unlink(missing_ok=True)

    def lose_power(self):
        """A loss of power with nobody using the disk."""
        self.write_controls()
        self.stop()
        self.unmount()
        self.mount()
        self.check_controls()

    def delete(self):
        """Gives its memory back."""
        try:
            self.unmount()
        except (RuntimeError, subprocess.TimeoutExpired):
            run("umount", "-l", self.path)
        self.image.unlink()


class Machine:
    """A disk, a boot, and the server that runs there."""

    def __init__(self, directory: Path, settings: dict, engine: str, filesystem: str):
        self.disk = Disk(directory, filesystem)
        self.boot = directory / "boot_id"
        self.new_boot()
        # Ends by executing the server, so that the process is the server's. Its memory is bounded, since it may well be ill.
        script = f'mount --bind "$0" {BOOT_ID} && ulimit -d {MEMORY_KIB_MAX} && exec "$@"'
        prefix = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", script, self.boot]
        settings = {**settings, "dir": self.disk.path / "data"}
        self.server = Server("kvorum", directory, settings, engine, prefix=prefix)

    @property
    def data(self) -> Path:
        """The server's data directory."""
        return self.disk.path / "data"

    def new_boot(self):
        """From now on it is another run of the operating system."""
        # A file of its own each time: an earlier process may still have the old one.
        self.boot.unlink(missing_ok=True)
        self.boot.write_text(f"{uuid.uuid4()}\n")

    def spill(self, chance):
        """Writes what the kernel might have written by itself: some pages, in no order, and perhaps the journal."""
        extent = chance.choice(["nothing", "pages", "pages and journal"])
        if extent == "nothing":
            return
        for path in self.data.rglob("*"):
            if not path.is_file() or chance.random() < 0.3:
                continue
            with open(path, "rb") as file:
                pages = os.fstat(file.fileno()).st_size // PAGE + 1
                for _ in range(chance.randint(1, 6)):
                    # More often near the end, where logs grow.
                    first = chance.randrange(pages) if chance.random() < 0.5 else max(0, pages - chance.randint(1, 16))
                    length = chance.randint(1, 8) * PAGE
                    offset = ctypes.c_int64(first * PAGE)
                    LIBC.sync_file_range(file.fileno(), offset, ctypes.c_int64(length), SYNC_FILE_RANGE_WRITE_AND_WAIT)
        # A full disk has no room for the file.
        if extent == "pages and journal" and not self.disk.ballast.exists():
            with open(self.disk.path / "journal", "wb") as file:
                os.fsync(file.fileno())

    def start_badly(self, kind: str, wait_s: float):
        """A start that ends early."""
        server = self.server
        if kind == "port":
            port = int(server.settings.get("cluster-port", server.port))
            with socket.create_server((HOST, port)):
                server.launch()
                self.wait_for_end(20)
        elif kind == "killed":
            server.launch()
            self.wait_for_end(wait_s)
        elif kind == "read-only":
            run("mount", "-o", "remount,ro", self.disk.path)
            try:
                server.launch()
                self.wait_for_end(2)
            finally:
                run("mount", "-o", "remount,rw", self.disk.path)
        elif kind == "full":
            try:
                self.disk.fill()
                server.launch()
                self.wait_for_end(1 + wait_s)
            finally:
                self.disk.ballast.unlink()
        else:
            raise ValueError(kind)

    def wait_for_end(self, within_s: float):
        """Waits until the process has ended, or kills it."""
        try:
            self.server.process.wait(within_s)
        except subprocess.TimeoutExpired:
            self.server.kill()

    def delete(self):
        """Ends everything."""
        if self.server.alive:
            self.server.kill()
        self.disk.delete()


BAD_STARTS = ("port", "killed", "read-only", "full")


def lose_power(machines: list, chance, keep_images=None) -> float:
    """All these machines lose their power in one moment, and have it again; answers when that was."""
    for machine in machines:
        machine.disk.write_controls()
    running = [machine.server.process for machine in machines if machine.server.alive]
    for process in running:
        process.send_signal(signal.SIGSTOP)
    for process in running:
        # All of its threads have stopped when this returns, also those that were waiting for the disk.
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    at = time.monotonic()
    for machine in machines:
        machine.spill(chance)
    for machine in machines:
        machine.disk.stop()
    for machine in machines:
        machine.server.kill()
        machine.disk.unmount()
        if keep_images:
            image = Path(keep_images) / f"{machine.server.directory.name}-{machine.disk.losses}.img"
            run("cp", "--sparse=always", machine.disk.image, image)
        machine.disk.mount()
        machine.disk.check_controls()
        machine.new_boot()
    return at
