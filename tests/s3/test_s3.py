"""Backups in a real S3 server."""

import random
import re
import shutil
import threading
import time

import peers
import pytest
from backups import QUICK, backup_status, contents, kvorum, wait_for_full_backup
from harness import Server, wait_until
from relay import relay
from seaweed import BUCKET, KEY_ID, SECRET, Seaweed

pytestmark = pytest.mark.peer


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    try:
        storage = Seaweed(tmp_path_factory.mktemp("seaweed"))
    except peers.Unavailable as why:
        pytest.skip(str(why))
    try:
        storage.start()
        yield storage
    finally:
        storage.kill()


class Place:
    """An archive in the bucket, and the servers of one test."""

    def __init__(self, s3, tmp_path):
        self.s3, self.tmp_path, self.servers = s3, tmp_path, []
        self.prefix = f"cluster/{tmp_path.name}"
        self.url = f"s3://{BUCKET}/{self.prefix}"

    def server(self, settings=None):
        node = Server("kvorum", self.tmp_path / f"server-{len(self.servers)}", {"shards": 1, **(settings or {})})
        self.servers.append(node)
        node.start()
        return node

    def source(self, settings=None):
        keys = {"backup-s3-access-key-id": KEY_ID, "backup-s3-secret-access-key": SECRET}
        place = {"backup-url": self.url, "backup-s3-endpoint": self.s3.endpoint}
        return self.server({**place, **keys, **QUICK, **(settings or {})})

    def cli(self, *args, code=0, secret=SECRET, endpoint=None):
        keys = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": secret}
        return kvorum(*args, self.url, "--s3-endpoint", endpoint or self.s3.endpoint, code=code, environment=keys)

    def restore(self, *options, code=0):
        target = self.server()
        return target, self.cli("restore", "--node", target.address, "--work-dir", self.tmp_path, *options, code=code)

    def check_restore(self, source):
        source.call("BACKUP", "MARK", "end", timeout_s=120)
        assert contents(self.restore("--mark", "end")[0]) == contents(source)
        self.cli("backup", "verify")

    def folder(self, source, kind):
        """The folder with the images or the segments of the only shard."""
        parent = f"{self.prefix}/{backup_status(source)['chain']}/{kind}"
        (shard,) = self.s3.sizes(parent)
        return f"{parent}/{shard}"


@pytest.fixture
def place(s3, tmp_path):
    place = Place(s3, tmp_path)
    yield place
    for node in place.servers:
        node.kill()


def test_an_image_of_several_parts_is_restored_to_before_a_flush(place):
    source, noise = place.source(), random.Random(1)
    wait_for_full_backup(source)
    for number in range(20):
        source.call("SET", f"large:{number}", noise.randbytes(1 << 20))
    kvorum("backup", "now", "--node", source.address)
    assert max(place.s3.sizes(place.folder(source, "image")).values()) > 2 * (8 << 20)
    source.call("RPUSH", "after the image", "a", "b")
    before = contents(source)
    source.call("BACKUP", "MARK", "before", timeout_s=120)
    source.call("FLUSHALL")
    place.check_restore(source)
    assert contents(place.restore("--before-flush")[0]) == before


def test_a_log_of_more_than_one_page_of_objects(place):
    source = place.source({"backup-upload-interval-ms": 10, "backup-mark-interval-ms": 1000})
    wait_for_full_backup(source)

    def has_two_pages():
        with source.client() as client:
            for _ in range(200):
                client.call("INCR", "counter")
                time.sleep(0.01)  # One write for each upload is enough.
        return len(place.s3.sizes(place.folder(source, "log"))) > 1050

    wait_until("the log has more than 1,000 segments", has_two_pages, within_s=400)
    place.check_restore(source)

    folder = place.folder(source, "log")
    names = sorted(place.s3.sizes(folder))
    place.s3.delete(f"{folder}/{names[1020]}")
    target, output = place.restore(code=1)
    assert names[1020] in output and "missing" in output and target.call("DBSIZE") == 0
    place.s3.put(f"{folder}/{names[1020]}", b"not a segment")
    assert f"{names[1020]} is damaged" in place.cli("backup", "verify", code=1)


def test_a_restore_outlasts_a_short_outage(place):
    source, target, outage = place.source(), place.server(), {}
    wait_for_full_backup(source)
    source.call("SET", "key", "value")
    source.call("BACKUP", "MARK", "end", timeout_s=120)

    def admits(request):
        now = time.monotonic()
        return not re.match(rb"GET \S+/image/", request) or now > outage.setdefault("end", now + 8)

    with relay(place.s3.ports["s3.port"], admits) as endpoint:
        place.cli("restore", "--node", target.address, "--work-dir", place.tmp_path, endpoint=endpoint)
    assert outage and contents(target) == contents(source)


@pytest.mark.parametrize("images_read", [pytest.param(1, id="checksums"), pytest.param(3, id="replay")])
def test_retention_during_a_verification_is_no_damage(place, images_read):
    source, reads = place.source({"backup-retention": 1}), []
    wait_for_full_backup(source)

    def take_full_backup():
        for _ in range(2):
            source.call("INCR", "counter")
            source.call("BACKUP", "MARK", "end", timeout_s=120)
        kvorum("backup", "now", "--node", source.address)

    take_full_backup()
    time.sleep(1)  # The retention window passes.
    folder = place.folder(source, "log")
    oldest = min(place.s3.sizes(folder))

    def admits(request):
        if re.match(rb"GET \S+/image/", request):
            reads.append(request)
            if len(reads) == images_read:
                take_full_backup()
                wait_until("the oldest segment is deleted", lambda: oldest not in place.s3.sizes(folder))
        return True

    with relay(place.s3.ports["s3.port"], admits) as endpoint:
        assert "1 images match" in place.cli(
            "backup", "verify", "--replay", "--work-dir", place.tmp_path, endpoint=endpoint
        )
    assert oldest not in place.s3.sizes(folder)


def test_wrong_keys_are_reported_and_never_shown(place):
    wrong = "not-the-secret"
    source = place.source({"backup-s3-secret-access-key": wrong})
    wait_until("the status has the cause", lambda: "SignatureDoesNotMatch" in backup_status(source)["storage_error"])
    assert source.call("SET", "key", "value") == "OK"
    output = place.cli("backup", "list", secret=wrong, code=1)
    assert "SignatureDoesNotMatch" in output
    shown = output + str(backup_status(source)) + str(source.call("INFO", "everything")) + source.log_tail(10_000)
    assert wrong not in shown and KEY_ID not in shown


def test_https_trusts_only_the_given_ca(place):
    tls = {"backup-s3-endpoint": place.s3.tls_endpoint}
    doubting = place.source({**tls, "backup-s3-ca-cert-file": place.s3.certificate("other")})
    wait_until("the certificate is refused", lambda: "certificate" in backup_status(doubting)["storage_error"])
    source = place.source({**tls, "backup-s3-ca-cert-file": place.s3.ca})
    source.call("SET", "key", "value")
    wait_for_full_backup(source)
    place.check_restore(source)


def test_writes_go_on_while_the_storage_is_away(place):
    source = place.source()
    wait_for_full_backup(source)
    chain = backup_status(source)["chain"]

    def state_after_a_write():
        assert source.call("RPUSH", "list", "element") > 0
        return backup_status(source)["state"]

    place.s3.kill()
    try:
        wait_until("the status shows the outage", lambda: state_after_a_write() == "failing")
    finally:
        place.s3.start()
    wait_until("the archive has caught up", lambda: state_after_a_write() == "ok", within_s=120)
    assert backup_status(source)["chain"] == chain
    place.check_restore(source)


def test_a_copy_of_the_directory_does_not_take_the_archive(place):
    production = place.source()
    wait_for_full_backup(production)
    production.stop()
    staging = Server("kvorum", shutil.copytree(production.directory, place.tmp_path / "copy"), production.settings)
    place.servers.append(staging)
    production.start().call("SET", "key", "production")
    staging.start().call("SET", "key", "staging")
    wait_until("the copy gives up", lambda: "another server or cluster writes" in backup_status(staging)["storage_error"])
    place.check_restore(production)


def test_the_later_of_two_competing_claims_loses(place):
    is_claiming, may_go_on = threading.Event(), threading.Event()

    def admits(request):
        if re.match(rb"PUT \S+/id ", request):
            is_claiming.set()
            may_go_on.wait(60)
        return True

    with relay(place.s3.ports["s3.port"], admits) as endpoint:
        late = place.source({"backup-s3-endpoint": endpoint})
        assert is_claiming.wait(60)
        first = place.source()
        first.call("SET", "key", "first")
        wait_for_full_backup(first)
        may_go_on.set()
        wait_until("it gives up", lambda: "of another server or cluster" in backup_status(late)["storage_error"])
        late.kill()
    place.check_restore(first)


BUCKETS = {
    "object_lock": (rb"PUT (?!.*x-amz-checksum-)", (400, b"InvalidRequest")),
    "no_checksums": (rb"PUT .*x-amz-checksum-", (400, b"InvalidArgument")),
    "no_conditional_writes": (rb"PUT .*if-none-match", (501, b"NotImplemented")),
    "no_deletions": (rb"DELETE |POST \S+\?delete", (403, b"AccessDenied")),
}


@pytest.mark.parametrize("bucket", BUCKETS)
def test_a_bucket_that_refuses_some_requests(place, bucket):
    refused, answer = BUCKETS[bucket]
    with relay(place.s3.ports["s3.port"], lambda request: answer if re.match(refused, request, re.DOTALL) else True) as endpoint:
        source = place.source({"backup-s3-endpoint": endpoint, "backup-retention": int(bucket == "no_deletions")})

        def back_up():
            source.call("INCR", "counter")
            kvorum("backup", "now", "--node", source.address)
            return bucket != "no_deletions" or "AccessDenied" in backup_status(source)["retention_error"]

        try:
            wait_for_full_backup(source)
            wait_until("a full backup, and any failure of retention", back_up)
            place.check_restore(source)
            wait_until("backups work", lambda: backup_status(source)["state"] == "ok")
        finally:
            source.kill()
