"""The Debian package under a real systemd, which runs in a container."""

import images
import pytest
from harness import Client, wait_until
from writer import Writer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


def test_the_service_keeps_its_writes(lab, summary):
    images.make_systemd(lab)
    # The unit's sandbox needs SYS_ADMIN. The host is the lab.
    options = ["--systemd=always", "--cap-add=SYS_ADMIN", "--security-opt=seccomp=unconfined", "--network=host", "--env=container=podman"]
    lab.run("podman", "run", "--detach", "--name=machine", *options, f"--volume={lab.directory}/dist:/dist:ro", images.SYSTEMD)
    machine = ["podman", "exec", "machine"]
    wait_until("systemd has booted", lambda: lab.attempt(*machine, "systemctl", "is-system-running").stdout.strip() in ("running", "degraded"))
    install = [*machine, "sh", "-c", "dpkg --install /dist/*.deb"]
    lab.run(*install)
    assert not lab.succeeds(*machine, "systemctl", "is-active", "kvorum")
    lab.run(*machine, "systemctl", "enable", "--now", "kvorum")
    assert lab.run(*machine, "ps", "-C", "kvorum", "-o", "user=") == "kvorum"

    writer = Writer(lambda: Client(6379, timeout_s=5))
    with lab.entered(), writer.writing():
        for command in (["systemctl", "restart", "kvorum"], ["systemctl", "kill", "--signal=KILL", "kvorum"], install[3:]):
            lab.run(*machine, *command)
            writer.proceeds()
    assert lab.run(*machine, "systemctl", "show", "--property=NRestarts", "--value", "kvorum") == "1"
    lab.run(*machine, "dpkg", "--purge", "kvorum")
    assert not lab.succeeds(*machine, "pgrep", "-x", "kvorum")
    lab.run(*machine, "test", "-e", "/var/lib/kvorum/node-id")
    summary.append(f"the service kept all {len(writer.acknowledged)} acknowledged writes")
