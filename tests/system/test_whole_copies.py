"""Exports, imports and first starts bring all data, or fail and name what is missing."""

import os
import re
import shutil
import signal

import pytest
import test_copy_sources
from backups import Archive, contents, kvorum
from clusters import keys_by_leader
from harness import HOST, ReplyError, wait_until
from test_extension_transfer import ALPHABET, FILTER, MALFORMED, module_value
from test_redis_files import LIBRARY, aof, aux, rdb, refusal, short, string
from test_switching import text
from test_whole_transactions import KEYS, mset, repeating

proxy = test_copy_sources.proxy

ACCEPT = "--accept-data-loss"
LONG_NUMBER = module_value(b"order", "ReJSON-RL", 3, b'{"id":123456789012345678901}')


def module_data(name, fields):
    """What a module saves outside the keys."""
    module_id = sum(ALPHABET.index(letter) << (58 - 6 * at) for at, letter in enumerate(name))
    return b"\xf7\x81" + module_id.to_bytes(8, "big") + b"\x02\x01" + fields + b"\x00"


INDEXES = module_data("ft_index0", b"\x02\x01\x05" + short(b"shop"))


def define(node):
    node.call("FUNCTION", "LOAD", LIBRARY)
    node.call("FT.CREATE", "shop", "PREFIX", 1, "item:", "SCHEMA", "name", "TEXT", "tags", "TAG", "price", "NUMERIC", "SORTABLE")
    node.call("FT.ALIASADD", "store", "shop")
    node.call("HSET", "item:1", "name", "boots")
    return node


def assert_defined(node):
    assert node.call("FCALL", "answer", 0) == 42
    assert wait_until("the index", lambda: node.call("FT.SEARCH", "store", "boots", "NOCONTENT")) == [1, b"item:1"]


def beside(server, tmp_path, name, content, settings=None):
    node = server(settings, directory=tmp_path / "home", start=False)
    (node.directory / name).write_bytes(content)
    return node


@pytest.mark.parametrize("shape", ["server", "shards", pytest.param("cluster", marks=pytest.mark.heavy)])
def test_an_export_is_one_instant(server, cluster, tmp_path, shape):
    nodes = cluster(shards=3, replicas=1).nodes if shape == "cluster" else [server({"shards": 4 if shape == "shards" else 1})]
    node, file = nodes[0], tmp_path / "out.rdb"
    node.call("MSET", "name:0", "<moving>", *range(4000))
    with repeating(nodes[-1], mset), repeating(node, lambda number: ["RENAME", f"name:{number}", f"name:{number + 1}"]):
        for _ in range(4):
            assert f"exported {2001 + len(KEYS)} keys" in kvorum("export", file, "--force", "--node", node.address)
            values = re.findall(rb"<\d+>", file.read_bytes())
            assert values == [values[0]] * len(KEYS) and file.read_bytes().count(b"<moving>") == 1


@pytest.mark.heavy
def test_an_export_has_all_shards_on_any_port_or_fails(cluster, tmp_path):
    (node, *_, last), file = cluster(shards=3, replicas=1).nodes, tmp_path / "out.rdb"
    for key in keys_by_leader(node).values():
        node.call("SET", key, 1)
    assert "exported 3 keys" in kvorum("export", file, "--port", node.call("CLUSTER", "SLOTS")[0][2][1])
    whole = file.read_bytes()
    last.kill()
    assert "shard" in kvorum("export", file, "--force", "--node", node.address, ACCEPT, code=1)
    assert file.read_bytes() == whole


def test_an_export_needs_neither_writes_nor_the_data_directory(server, tmp_path):
    node = server({"shards": 2})
    node.call("MSET", *range(40))
    node.call("CLIENT", "PAUSE", 600_000, "WRITE")
    assert "exported 20 keys" in kvorum("export", tmp_path / "paused.rdb", "--node", node.address)
    node.call("CLIENT", "UNPAUSE")
    # A running server creates and renames files meanwhile.
    node.freeze()
    shutil.rmtree(node.directory)
    node.process.send_signal(signal.SIGCONT)
    assert "exported 20 keys" in kvorum("export", tmp_path / "rescued.rdb", "--node", node.address)


def test_an_export_names_the_rights_that_it_needs(server, tmp_path):
    node, login = server(), ("--user", "saver", "--password", "secret")
    node.call("SET", "key", 1)
    node.call("ACL", "SETUSER", "saver", "on", ">secret", "%R~*", "+@read")
    assert "+sync, +replconf" in kvorum("export", tmp_path / "out.rdb", "--node", node.address, *login, code=1)
    node.call("ACL", "SETUSER", "saver", "+sync", "+replconf")
    assert "exported 1 keys" in kvorum("export", tmp_path / "out.rdb", "--node", node.address, *login)


def test_an_export_that_would_lack_data_writes_nothing(server, tmp_path):
    node, home = define(server()), tmp_path / "redis"
    node.call("BF.ADD", "seen", 1)
    home.mkdir()
    (home / "dump.rdb").write_bytes(b"earlier")
    command = "export", "--redis-dir", home, "--force", "--node", node.address
    said = kvorum(*command, code=1)
    assert "key seen" in said and "index shop" in said and ACCEPT in said
    assert [(it.name, it.read_bytes()) for it in home.iterdir()] == [("dump.rdb", b"earlier")]
    said = kvorum(*command, ACCEPT)
    assert "exported 1 keys" in said and "INCOMPLETE" in said and "FT.ALIASADD store shop" in said
    assert "INCOMPLETE" not in kvorum("export", tmp_path / "one.rdb", "--db", 1, "--node", node.address)


@pytest.mark.parametrize("way", ["export", "save", "backup"])
def test_files_carry_functions_and_indexes(server, tmp_path, way):
    archive = Archive(tmp_path)
    source, target = define(server(archive.settings if way == "backup" else None)), server({"shards": 2})
    file = source.directory / "dump.rdb"
    if way == "save":
        source.call("SAVE")
    elif way == "backup":
        archive.mark(source, "defined")
        kvorum("restore", archive.url, "--rdb", file, "--work-dir", archive.work_dir)
    else:
        kvorum("export", file, "--format", "kvorum", "--node", source.address)
    assert "1 search indexes" in kvorum("import", file, "--node", target.address)
    assert_defined(target)
    assert_defined(beside(server, tmp_path, "dump.rdb", file.read_bytes()).start())
    target.call("DEL", "item:1")
    kvorum("import", file, "--node", target.address)

    target.call("FT.ALTER", "shop", "SCHEMA", "ADD", "other", "TAG")
    target.call("DEL", "item:1")
    assert "shop: the target has a different one" in kvorum("import", file, "--node", target.address, code=1)
    kvorum("import", file, "--node", target.address, "--replace")
    assert_defined(target)
    assert "other" not in str(target.call("FT.INFO", "shop"))


def test_a_file_cannot_pass_another_command_for_an_index(server, tmp_path):
    node, file = server(), tmp_path / "in.rdb"
    file.write_bytes(rdb(aux(b"kvorum-index", short(b"SET") + short(b"key") + short(b"value"))))
    assert "invalid search index" in kvorum("import", file, "--node", node.address, code=1)
    assert node.call("DBSIZE") == 0


def test_append_only_files_carry_their_indexes(server, tmp_path):
    log = aof("FT.CREATE flushed SCHEMA n NUMERIC", "FLUSHALL", "FT._CREATEIFNX shop SCHEMA n NUMERIC", "FT.CREATE dropped SCHEMA n TAG")
    log += aof("FT._ALTERIFNX shop SCHEMA ADD name TEXT", "FT._ALIASADDIFNX store shop", "FT._DROPINDEXIFX dropped")
    log += aof(("FUNCTION", "LOAD", LIBRARY), "HSET item:1 name boots")
    started, target = beside(server, tmp_path, "appendonly.aof", log).start(), server()
    kvorum("import", started.directory / "appendonly.aof", "--node", target.address)
    for node in (started, target):
        assert_defined(node)
        assert len(node.call("FT._LIST")) == 1


LOSSES = {
    "indexes": ("dump.rdb", rdb(INDEXES, string(b"kept")), "search indexes"),
    "module data": ("dump.rdb", rdb(module_data("GearsType", b"\x02\x03"), string(b"kept")), "GearsType"),
    "filter": ("dump.rdb", rdb(FILTER, string(b"kept")), "key seen"),
    "number": ("dump.rdb", rdb(LONG_NUMBER, string(b"kept")), "123456789012345678901"),
    "logged indexes": ("appendonly.aof", rdb(INDEXES) + aof("SET kept v"), "search indexes"),
    "logged option": ("appendonly.aof", aof("FT.CREATE odd SCHEMA n MYSTERY", "SET kept v"), "FT.CREATE odd"),
    "logged number": ("appendonly.aof", rdb(aux(b"valkey-ver", b"9")) + aof("JSON.SET pi . 3.14159265358979323846", "SET kept v"), "3.14159"),
}


@pytest.mark.parametrize("loss", LOSSES)
def test_a_loss_in_a_file_needs_the_flag(server, tmp_path, loss):
    name, content, words = LOSSES[loss]
    node, target = beside(server, tmp_path, name, content), server()
    for said in (
        refusal(node),
        kvorum("import", node.directory / name, "--check", code=1),
        kvorum("import", node.directory / name, "--node", target.address, code=1),
    ):
        assert words in said and ACCEPT in said, said
    assert target.call("KEYS", "*") == [b"kept"]
    assert words in kvorum("import", node.directory / name, "--node", target.address, "--replace", ACCEPT)
    node.settings["accept-data-loss"] = "yes"
    assert words in node.start().log_tail(100)
    assert node.call("GET", "kept") == b"v"
    assert node.call("DBSIZE") == target.call("DBSIZE") == 1 + ("number" in loss)


@pytest.mark.parametrize(
    "content",
    [
        rdb(module_data("ft_index0", b"\x02\x00"), module_data("scdtype00", b"\x02\x00"), string(b"kept")),
        rdb(module_value(b"kept", "ReJSON-RL", 3, b'[1.1000000000000001,"123456789012345678901"]')),
        rdb(string(b"kept")) + bytes(10_000),
        rdb(string(b"kept")) + b"\r\nend of transfer\r\n",
    ],
    ids=["idle modules", "exact numbers", "zeros", "text"],
)
def test_harmless_contents_are_no_loss(server, tmp_path, content):
    node = beside(server, tmp_path, "dump.rdb", content).start()
    assert node.call("KEYS", "*") == [b"kept"]
    assert "1 keys" in kvorum("import", node.directory / "dump.rdb", "--check")


@pytest.mark.parametrize("rest", [bytes(5000) + aof("SET later 1"), rdb(string(b"later"))], ids=["commands", "file"])
def test_data_after_the_checksum_is_no_padding(server, tmp_path, rest):
    assert "after the end marker" in refusal(beside(server, tmp_path, "dump.rdb", rdb(string(b"kept")) + rest))


def large_file(count):
    return rdb(*(b"\0" + text(b"k%d" % number) + text(os.urandom(20_000)) for number in range(count)))


@pytest.mark.parametrize("has_own_keys", [False, True])
def test_an_import_notices_that_its_keys_were_evicted(server, tmp_path, has_own_keys):
    target, file = server({"maxmemory": "16mb", "maxmemory-policy": "allkeys-random"}), tmp_path / "in.rdb"
    if has_own_keys:
        target.call("MSET", *range(20_000))
    file.write_bytes(large_file(3))
    kvorum("import", file, "--node", target.address)
    file.write_bytes(large_file(900))
    said = kvorum("import", file, "--node", target.address, "--replace", code=1)
    assert "were evicted" in said and target.call("EXISTS", re.search(r"key (k\d+) in database 0 is gone", said)[1]) == 0


def test_a_first_start_evicts_nothing(server, tmp_path):
    node = beside(server, tmp_path, "dump.rdb", large_file(900), {"maxmemory": "16mb", "maxmemory-policy": "allkeys-lru"})
    assert "would be evicted" in refusal(node)
    node.log_path.write_bytes(b"")
    node.settings["maxmemory"] = re.search(r"raise that to (\d+mb)", refusal(node))[1]
    assert node.start().call("DBSIZE") == 900


def test_a_copy_that_may_not_list_definitions_fails_if_there_are_any(server):
    source, target = server(), server()
    url = test_copy_sources.url_for(source, "~* +@read +@connection +info -ft._list")
    kvorum("import", url, "--node", target.address)
    define(source)
    for options in (["--check"], ["--node", target.address]):
        said = kvorum("import", url, *options, code=1)
        assert "+function|dump" in said and "+ft._list" in said
    assert "INCOMPLETE" in kvorum("import", url, "--node", target.address, "--replace", ACCEPT)
    source.call("ACL", "SETUSER", "copier", "+function|dump", "+ft._list", "+ft.info", "+ft.aliaslist")
    kvorum("import", url, "--node", target.address, "--replace")
    assert_defined(target)


def test_a_copy_names_synonyms(server, proxy):
    url = proxy(define(server()), b"FT.SYNDUMP", lambda _: [b"shoes", [b"1"]])
    assert "shop has synonyms" in kvorum("import", url, "--check", code=1)


def test_a_copy_rounds_no_number(server, proxy):
    source, target = server(), server()
    source.call("SET", "order", 1)
    url = proxy(source, b"DUMP", lambda _: b"\x07" + LONG_NUMBER[1 + len(short(b"order")) :] + b"\x0b\0" + bytes(8))
    assert "123456789012345678901" in kvorum("import", url, "--node", target.address, code=1)
    assert target.call("DBSIZE") == 0


def test_the_urls_of_client_libraries_name_the_same_data(server):
    source, target = server(), server()
    with source.client() as client:
        client.pipeline([("SET", "foreign", 1), ("SELECT", 5), ("SET", "own", 1)])
    source.call("ACL", "SETUSER", "open", "on", "nopass", "~*", "+@all")
    source.call("ACL", "SETUSER", "app", "on", ">hunter2", "~*", "+@all")
    at = source.address

    def copies(operand):
        target.call("FLUSHALL")
        said = kvorum("import", operand, "--node", target.address)
        assert list(contents(target)) == [(5, b"own")] and "hunter2" not in said, operand
        return said

    for operand in (f"redis://{at}?dbindex=5", f"redis://default:@{at}/5", f"redis://default:unused@{at}/5"):
        copies(operand)
    assert "options allowAdmin" in copies(f"{at},allowAdmin=true,defaultDatabase=5")
    assert "2 keys" in kvorum("import", f"{at},keepAlive=60", "--check")
    assert "unknown option" in kvorum("import", f"redis://{at}?db_number=5", "--check", code=2)
    source.call("ACL", "SETUSER", "default", "resetpass", ">hunter2")
    for operand in (
        f"redis://open:@{at}/5",
        f"redis://{at}/5?auth=hunter2",
        f"redis://{at}/5?auth[]=app&auth[]=hunter2",
        f"password=hunter2,defaultDatabase=5,{at}",
    ):
        copies(operand)


def test_a_source_without_users_gets_only_the_password(server, proxy):
    source, replies = server(), iter([ReplyError("ERR wrong number of arguments for 'auth' command")])
    source.call("SET", "key", 1)
    url = proxy(source, b"AUTH", lambda _: next(replies, "OK"))
    assert "1 keys" in kvorum("import", url.replace(HOST, f"default:secret@{HOST}"), "--check")


def test_a_first_start_can_leave_out_a_document_beyond_the_limits(server, tmp_path):
    node = beside(server, tmp_path, "dump.rdb", rdb(MALFORMED, string(b"kept")), {"accept-data-loss": "yes"}).start()
    assert node.call("KEYS", "*") == [b"kept"] and "key bad" in node.log_tail(100)
