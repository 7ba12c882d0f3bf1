"""Builds the images without a container registry: their bases are made from Debian's packages and this machine's Rust."""

import shutil
import subprocess
import tarfile
from pathlib import Path

from harness import ROOT, cache_dir, kvorum_binary
from programs import run_program

IMAGE = "localhost/kvorum:20260101"
PAUSE = "localhost/pause:1"
SYSTEMD = "localhost/systemd:1"
DEBIAN, RUST = "debian:bookworm-slim", "rust:1.95-bookworm"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def make_debian(lab):
    if lab.succeeds("podman", "image", "exists", DEBIAN):
        return
    root = lab.directory / "debian"
    subprocess.run(["debootstrap", "--variant=minbase", "bookworm", root], check=True, stdout=subprocess.DEVNULL, timeout=1200)
    lab.shell(f"rm -r {root}/var/cache/apt/archives/*.deb {root}/usr/share/{{doc,info,locale}}/*")
    lab.shell(f"tar -cC {root} . | podman import --change 'ENV PATH={PATH}' --change 'CMD [\"bash\"]' - {DEBIAN}")
    shutil.rmtree(root)


def build(lab, name, context, *options, timeout_s=1200):
    # Podman's own format has no health check.
    line = ["podman", "build", "--format=docker", "--layers", "--pull=never", "--network=host", f"--tag={name}", *options, context]
    lab.run(*line, is_online=True, timeout_s=timeout_s)


def build_text(lab, name, context, text):
    (lab.directory / "Dockerfile").write_text(text)
    build(lab, name, context, f"--file={lab.directory}/Dockerfile")


def make_packages(lab):
    """Returns the directory with the output of `make dist`, for the program under test."""
    run_program("env", "DPKG_DEB_COMPRESSOR_TYPE=none", ROOT / "scripts/dist", kvorum_binary(), lab.directory / "dist")
    return lab.directory / "dist"


def make_kvorum(lab, packages):
    """As the release workflow does, with the program from the tarball."""
    with tarfile.open(next(packages.glob("*.tar.gz"))) as tarball:
        tarball.extractall(lab.directory / "program")
    (program,) = (lab.directory / "program").iterdir()
    build(lab, IMAGE, ROOT, f"--build-context=program={program}")
    lab.run("podman", "tag", IMAGE, "docker.io/library/kvorum")
    lab.run("podman", "image", "prune", "--force", "--filter=until=24h")


def compile_kvorum(lab, name):
    """With the Dockerfile's own build stage. The crates come from this machine's cache."""
    sysroot = run_program("rustc", "--print", "sysroot").strip()
    tools = "apt-get update && apt-get install -y --no-install-recommends build-essential ca-certificates pkg-config"
    build_text(lab, RUST, sysroot, f"FROM {DEBIAN}\nRUN {tools}\nCOPY bin /usr/local/bin\nCOPY lib /usr/local/lib\nENV CARGO_NET_OFFLINE=true")
    run_program("cargo", "fetch", "--locked")
    crates = Path.home() / ".cargo/registry"
    build(lab, name, ROOT, f"--volume={crates}:/opt/cargo/registry:O", "--env=CARGO_HOME=/opt/cargo", timeout_s=4 * 3600)


def make_pause(lab):
    build_text(lab, PAUSE, Path(shutil.which("catatonit")).resolve().parent, 'FROM scratch\nCOPY catatonit /\nUSER 65535\nENTRYPOINT ["/catatonit", "-P"]')


def make_systemd(lab):
    # These units would change the machine's kernel.
    masked = "systemd-sysctl systemd-binfmt systemd-modules-load proc-sys-fs-binfmt_misc.automount getty.target"
    packages = "apt-get update && apt-get install -y --no-install-recommends systemd dbus procps redis-tools"
    (empty := cache_dir() / "empty").mkdir(exist_ok=True)
    build_text(lab, SYSTEMD, empty, f'FROM {DEBIAN}\nRUN {packages} && systemctl mask {masked}\nCMD ["/lib/systemd/systemd"]')
