"""A replaced server refuses writes, whatever happens to its requests to the archive."""

import threading
import time

import pytest
from backups import backup_status, kvorum, wait_for_full_backup
from buckets import ROOT, Bucket
from harness import ReplyError, wait_until

# A take-over waits for the old writer to read its fence.
pytestmark = pytest.mark.heavy

ID = f"{ROOT}id"
PREVIOUS_RELEASE = {"max-feature-level": 8}


@pytest.fixture
def bucket():
    yield (made := Bucket())
    made.close()


def writer(server, link, settings=None):
    wait_for_full_backup(node := server(link.settings | (settings or {})))
    return node


def successor(server, link, *options):
    node = server(link.settings)
    wait_until("it finds the archive", lambda: backup_status(node)["storage_error"])
    kvorum("backup", "take-over", *options, "--node", node.address)
    return node


def is_fenced(node):
    try:
        node.call("SET", "lock", "mine")
    except ReplyError as error:
        assert str(error).startswith("READONLY")
        return True
    return False


def wait_overwritten(bucket, late):
    """Lets a late request for `id` arrive, and waits until the archive's writer has undone it."""
    bucket.objects[ID] = late
    wait_until("the writer rewrites id", lambda: bucket.objects[ID] != late)


@pytest.mark.parametrize("settings", [{}, PREVIOUS_RELEASE], ids=["same build", "previous release"])
def test_a_take_over_fences_by_default(server, bucket, settings):
    old = writer(server, bucket.link(), settings)
    new = successor(server, bucket.link())
    assert is_fenced(old) and not is_fenced(new)


def test_the_command_fences_by_default_too(server, bucket):
    old, new = writer(server, bucket.link()), server(bucket.link().settings)
    wait_until("it finds the archive", lambda: backup_status(new)["storage_error"])
    assert new.call("BACKUP", "TAKEOVER", timeout_s=60) == "OK"
    assert is_fenced(old)
    # Waiting out a lease would make the server report that it may be a copy.
    wait_until("its first check", lambda: "of another server" not in backup_status(new)["storage_error"])
    assert backup_status(new)["storage_error"] == ""


def test_a_take_over_without_a_fence_must_be_asked_for(server, bucket):
    old = writer(server, bucket.link())
    successor(server, bucket.link(), "--no-fence")
    wait_until("it knows", lambda: backup_status(old)["replaced"] == "1")
    assert not is_fenced(old)


def test_a_fence_needs_neither_id_nor_a_listing_nor_the_new_site(server, bucket):
    old = writer(server, link := bucket.link())
    link.admits, late = lambda _method, _name: False, bucket.objects[ID]
    successor(server, bucket.link()).kill()
    assert not is_fenced(old)
    bucket.objects[ID] = late
    link.admits = lambda method, _name: method != "LIST"
    wait_until("the fence", lambda: is_fenced(old))


def test_a_hung_renewal_does_not_delay_the_fence(server, bucket):
    old, released = writer(server, link := bucket.link()), threading.Event()
    link.admits = lambda method, name: (method == "GET" and name != "id") or released.wait()
    try:
        successor(server, bucket.link())
        assert is_fenced(old)
    finally:
        released.set()


def test_the_new_writer_repairs_id_for_a_site_of_the_previous_release(server, bucket):
    old = writer(server, bucket.link(), PREVIOUS_RELEASE)
    old.kill()
    late, new = bucket.objects[ID], successor(server, bucket.link())
    chain = backup_status(new)["chain"]
    wait_overwritten(bucket, late)
    # The previous release knows only `id`.
    for key in [key for key in bucket.objects.copy() if "takeover/" in key]:
        del bucket.objects[key]
    assert is_fenced(old.start())
    wait_until("a mark", lambda: new.call("BACKUP", "MARK", "after"))
    assert backup_status(new)["chain"] == chain


def test_a_late_request_of_an_earlier_take_over_does_not_undo_a_later_one(server, bucket):
    writer(server, bucket.link()).kill()
    second = successor(server, bucket.link(), "--no-fence")
    second.kill()
    late = {key: content for key, content in bucket.objects.copy().items() if key == ID or "takeover/" in key}
    successor(server, bucket.link()).kill()
    bucket.objects |= late
    assert is_fenced(second.start())


def test_a_server_that_was_down_accepts_no_write_before_it_has_read_the_archive(server, bucket):
    old = writer(server, link := bucket.link())
    old.kill()
    successor(server, bucket.link()).kill()
    link.admits = lambda _method, _name: time.sleep(0.5) is None
    assert is_fenced(old.start())


def test_a_servers_own_late_upload_leaves_no_gap(server, bucket):
    link, uploads = bucket.link(), []

    def withdraw_the_first_writer(method, name):
        """The first `id` with a writer is withdrawn, as if it were still in flight, so the server sends another."""
        if (method, name) == ("GET", "id") and ID in bucket.objects and bucket.objects[ID] not in uploads:
            uploads.append(bucket.objects[ID])
            if len(uploads) == 2:
                bucket.objects[ID] = uploads[0]
        return True

    link.admits = withdraw_the_first_writer
    node = writer(server, link)
    wait_until("renewals of the second token", lambda: len(uploads) > 2 and sum("lease/" in it for it in bucket.objects.copy()) > 1)
    chain = backup_status(node)["chain"]
    wait_overwritten(bucket, uploads[1])
    wait_until("a mark", lambda: node.call("BACKUP", "MARK", "after"))
    assert backup_status(node)["chain"] == chain and "gap" not in node.log_tail(1000)
