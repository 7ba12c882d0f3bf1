"""scripts/setup on machines that are imitated by a PATH of stubs. Nothing is installed or downloaded."""

import shutil
import subprocess

import debian_archive
import pytest
from harness import ROOT


class Machine:
    """An unprivileged user's machine with all compilers, and no package manager."""

    def __init__(self, folder):
        self.folder = folder
        for name in ("bash", "cut", "dirname", "env", "head", "ln", "mkdir", "sed", "sort", "true"):
            (folder / name).symlink_to(shutil.which(name))
        for name in ("cargo", "cc", "c++", "clang++", "make", "ar", "awk", "cmp", "xargs", "flock", "libclang.so.19"):
            self.add(name)
        for name in ("redis-cli", "redis-benchmark", "git", "openssl", "strace"):
            self.add(name)
        self.add("rustc", "echo rustc 1.200.0")
        self.add("id", "echo 1000")

    def add(self, name, script=""):
        (self.folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.folder / name).chmod(0o700)

    def remove(self, *names):
        for name in names:
            (self.folder / name).unlink()

    def set_up(self, what="build"):
        """The exit status, and the error output."""
        environment = dict.fromkeys(("PATH", "HOME", "LIBCLANG_PATH"), str(self.folder))
        done = subprocess.run([ROOT / "scripts/setup", what], env=environment, capture_output=True, text=True, timeout=60)
        return done.returncode, done.stderr


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_tools_are_enough(machine):
    assert machine.set_up() == (0, "")


@pytest.mark.parametrize(
    ("manager", "advice"),
    [
        ("apt-get", "apt-get install clang libclang-dev python3-venv"),
        ("dnf", "dnf install clang clang-devel python3"),
        ("zypper", "zypper install clang clang-devel python3"),
        ("pacman", "pacman -S --needed clang python"),
        ("unknown", "clang++, libclang, Python 3.11+ with venv"),
    ],
)
def test_one_command_names_all_that_is_missing(machine, manager, advice):
    machine.add(manager, 'echo >"$HOME/called"')
    machine.remove("clang++", "libclang.so.19")
    status, errors = machine.set_up("test")
    assert status == 1 and errors.endswith(f"{advice}\n"), errors
    assert not (machine.folder / "called").exists()


@pytest.mark.parametrize(("sudo", "status"), [('exec "$@"', 0), ("exit 1", 1)])
def test_apt_installs_if_sudo_allows_it(machine, sudo, status):
    machine.add("sudo", sudo)
    machine.add("apt-get", 'case "$*" in *"install clang") ln -s cc "$HOME/clang++";; esac')
    machine.remove("clang++")
    found, errors = machine.set_up()
    assert (found, "apt-get install clang" in errors) == (status, bool(status)), errors


def test_an_old_rust_is_named(machine):
    machine.add("rustc", "echo rustc 1.63.0")
    status, errors = machine.set_up()
    assert status == 1 and "rustc is version 1.63.0" in errors


@pytest.mark.parametrize(("system", "host"), [("debian", "own"), ("ubuntu", "default")])
def test_debians_archive_is_found(machine, monkeypatch, system, host):
    machine.add("apt-get", f"echo main http://own.invalid/{system}/")
    machine.add("template", "BaseURI: http://default.invalid/debian/")
    monkeypatch.setattr(debian_archive, "TEMPLATE", machine.folder / "template")
    monkeypatch.setenv("PATH", str(machine.folder))
    monkeypatch.delenv("DEBIAN_MIRROR", raising=False)
    assert debian_archive.mirror() == f"http://{host}.invalid/debian"
