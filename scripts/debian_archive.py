"""Downloads packages of any Debian release, whichever release the machine runs.

apt does the work, with a Debian mirror and Debian's keyring, so it checks every signature and checksum. It gets a source
list and state of its own: the system's are not changed, nothing is installed, and root is not needed.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

from harness import skip

KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
# Names Debian's default mirror, on Ubuntu too.
TEMPLATE = Path("/usr/share/python-apt/templates/Debian.info")


def output_of(*command: str | Path, cwd: Path | None = None) -> str:
    """Runs a command and returns its output. If it fails, ends the program with the end of that output."""
    words = list(map(str, command))
    done = subprocess.run(words, cwd=cwd, capture_output=True, text=True, timeout=1800, check=False)
    if done.returncode != 0:
        raise SystemExit(f"{' '.join(words)} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def mirror() -> str | None:
    """The address of Debian's archive: DEBIAN_MIRROR, or the mirror in apt's source lists, or Debian's default."""
    if named := os.environ.get("DEBIAN_MIRROR"):
        return named
    targets = output_of("apt-get", "indextargets", "--no-release-info", "--format", "$(COMPONENT) $(REPO_URI)")
    # Cloud images name a file that lists the mirrors.
    found = re.search(r"^main (\S+/debian(\.list)?)/?$", targets, re.MULTILINE)
    if not found and TEMPLATE.exists():
        found = re.search(r"^BaseURI: (\S+/debian)/?$", TEMPLATE.read_text(), re.MULTILINE)
    return found[1] if found else None


class Archive:
    """The `main` component of one release. Indexes and downloads go to the directory `work`."""

    def __init__(self, release: str, work: Path) -> None:
        if not (shutil.which("apt-get") and KEYRING.exists() and mirror()):
            skip(f"downloading Debian's packages needs apt, {KEYRING}, and a mirror in apt's sources or DEBIAN_MIRROR")
        self.release, self.work = release, work
        for folder in ("lists/partial", "archives/partial", "empty"):
            (work / folder).mkdir(parents=True)
        (work / "status").touch()

    def _apt(self, program: str, *args: str) -> str:
        settings = {
            "Dir::Etc::sourcelist": self.work / "sources.list",
            "Dir::Etc::sourceparts": self.work / "empty",
            "Dir::Etc::preferencesparts": self.work / "empty",
            "Dir::State::lists": self.work / "lists",
            "Dir::State::status": self.work / "status",
            "Dir::Cache": self.work,
            "APT::Default-Release": "",
            "APT::Sandbox::User": "root",
        }
        options = [f"-o{name}={value}" for name, value in settings.items()]
        return output_of(program, *options, *args, cwd=self.work)

    def _read_index(self, kind: str) -> None:
        (self.work / "sources.list").write_text(f"{kind} [signed-by={KEYRING}] {mirror()} {self.release} main\n")
        self._apt("apt-get", "-qq", "--error-on=any", "update")

    def unpack_source(self, package: str, series: str, into: Path) -> None:
        """Unpacks the upstream part of a source package whose version begins with `series`, without Debian's patches."""
        self._read_index("deb-src")
        offered = re.findall(r"^Version: (\S+)", self._apt("apt-cache", "showsrc", package), re.MULTILINE)
        versions = [version for version in offered if version.split(":")[-1].startswith(f"{series}.")]
        if not versions:
            raise SystemExit(f"Debian {self.release} has no source of {package} {series}, only {offered}")
        self._apt("apt-get", "-qq", "source", "--download-only", "--tar-only", f"{package}={versions[-1]}")
        into.mkdir()
        tarball = next(self.work.glob(f"{package}_*.orig.tar.?z"))
        output_of("tar", "--extract", "--no-same-owner", "--strip-components=1", "--file", tarball, cwd=into)

    def unpack_binaries(self, package: str, into: Path) -> None:
        """Unpacks a binary package and all that it depends on, the C library included."""
        self._read_index("deb")
        self._apt("apt-get", "-qq", "install", "--download-only", "--no-install-recommends", package)
        for file in sorted((self.work / "archives").glob("*.deb")):
            output_of("dpkg-deb", "--extract", file, into)
