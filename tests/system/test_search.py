"""Search agrees with a scan of all documents, on any number of shards and through failures."""

import json
import random
import socketserver
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from backups import Archive, wait_for_full_backup
from clusters import identity, leaders
from harness import HOST, Client, ReplyError, info, wait_until

TYPES = {"t": "TEXT", "g": "TAG", "n": "NUMERIC", "v": "VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"}
WORDS = ["red", "reef", "blue", "green", "fox"]


def create(client, on="HASH", *options):
    schema = " ".join(f"{'$.' * (on == 'JSON')}{name} AS {name} {kind}" for name, kind in TYPES.items())
    client.call("FT.CREATE", "i", "ON", on, "PREFIX", 1, "d:", *options, "SCHEMA", *schema.split())


def blob(x, y):
    return struct.pack("<2f", x, y)


def found(client, query="*", *options):
    total, *keys = client.call("FT.SEARCH", "i", query, "NOCONTENT", "LIMIT", 0, 10_000, "DIALECT", 2, *options)
    assert total == len(keys) == len(set(keys))
    return [key.decode() for key in keys]


def put(client, rng, key, on="HASH"):
    text, point = " ".join(rng.choices(WORDS, k=rng.randint(1, 5))), [rng.randrange(50), rng.randrange(50)]
    document = {"t": text, "g": rng.choice(WORDS), "n": rng.randrange(20), "v": point}
    if on == "JSON":
        client.call("JSON.SET", key, "$", json.dumps(document))
    else:
        client.call("HSET", key, *(word for pair in (document | {"v": blob(*point)}).items() for word in pair))
    return document


def random_query(rng, depth=2):
    """A query, and a function that says whether a document matches it."""
    (one, other), low = rng.sample(WORDS, 2), rng.randrange(20)
    if depth and rng.random() < 0.7:
        (left, in_left), (right, in_right) = random_query(rng, depth - 1), random_query(rng, depth - 1)
        choices = [
            (f"({left}) ({right})", lambda it: in_left(it) and in_right(it)),
            (f"({left}) | ({right})", lambda it: in_left(it) or in_right(it)),
            (f"-({left})", lambda it: not in_left(it)),
        ]
    else:
        choices = [
            (one.upper(), lambda it: one in it["t"].split()),
            (f"@t:{one[:2]}*", lambda it: f" {one[:2]}" in f" {it['t']}"),
            (f'"{one} {other}"', lambda it: f"{one} {other}" in it["t"]),
            (f"@g:{{{one}|{other}}}", lambda it: it["g"] in (one, other)),
            (f"@n:[({low} {low + 5}]", lambda it: low < it["n"] <= low + 5),
        ]
    return rng.choice(choices)


@pytest.mark.parametrize("on", ["HASH", "JSON"])
def test_every_search_agrees_with_a_scan(server, engine, on):
    rng, node = random.Random(1), server({"shards": 4}, engine)
    with node.client() as client:
        model = {f"d:{number}": put(client, rng, f"d:{number}", on) for number in range(30)}
        create(client, on)
        for _ in range(150):
            key, other = (f"{rng.choice('dddx')}:{rng.randrange(40)}" for _ in range(2))
            match rng.randrange(4) if key in model else None:
                case 0:
                    client.call(*rng.choice([("DEL", key), ("PEXPIREAT", key, 1)]))
                    del model[key]
                case 1:
                    client.call("RENAME", key, other)
                    model[other] = model.pop(key)
                case _:
                    model[key] = put(client, rng, key, on)
            query, matches = random_query(rng)
            expected = sorted(key for key, document in model.items() if key[0] == "d" and matches(document))
            assert found(client, query, "SORTBY", "n") == sorted(expected, key=lambda it: model[it]["n"]), query
            nearest = sorted(expected, key=lambda it: sum(x * x for x in model[it]["v"]))[:3]
            assert found(client, f"({query})=>[KNN 3 @v $q AS d]", "SORTBY", "d", "PARAMS", 2, "q", blob(0, 0)) == nearest
    node.kill()
    assert set(found(node.start())) == {key for key in model if key[0] == "d"}


def test_scores_and_groups_do_not_depend_on_the_shards(server, sharded):
    single = server({"shards": 1})
    for node in single, sharded[0]:
        create(node)
        for number in range(40):
            put(node, random.Random(number), f"d:{number}")
    for request in [
        "FT.SEARCH i red|fox WITHSCORES RETURN 1 t LIMIT 3 20",
        "FT.AGGREGATE i * GROUPBY 1 @g REDUCE AVG 1 @n AS mean APPLY @mean*2 AS twice SORTBY 2 @g ASC",
    ]:
        expected = single.call(*request.split())
        assert len(expected) > 5 and [node.call(*request.split()) for node in sharded] == [expected] * 4
    (_, *rows), cursor = sharded[0].call("FT.AGGREGATE", "i", "*", "LOAD", 1, "@__key", "WITHCURSOR", "COUNT", 7)
    while cursor:
        (_, *more), cursor = sharded[len(rows) % 4].call("FT.CURSOR", "READ", "i", cursor)
        rows += more
    assert sorted(row[1].decode() for row in rows) == sorted(found(single))


@pytest.mark.heavy
def test_accounts_keep_their_sum_through_migrations_and_a_failover(cluster, engine):
    made, done = cluster(nodes=4, shards=2, engine=engine), threading.Event()
    victim = next(node for node in made.nodes if identity(node) in str(leaders(node)))
    others, keys = [node for node in made.nodes if node is not victim], [f"d:{number}" for number in range(30)]
    create(others[0])
    for key in keys:
        others[0].call("HSET", key, "n", 100)

    def transfer():
        rng = random.Random(1)
        with others[0].client() as client:
            while not done.wait(0.002):
                one, other = rng.sample(keys, 2)
                client.pipeline([("MULTI",), ("HINCRBY", one, "n", -7), ("HINCRBY", other, "n", 7), ("EXEC",)])

    def balances(node):
        """None while a shard is unavailable."""
        with suppress(ReplyError):
            reply = node.call("FT.SEARCH", "i", "@n:[-inf +inf]", "LIMIT", 0, 100)
            values = [int(row[1]) for row in reply[2::2]]
            assert (sorted(key.decode() for key in reply[1::2]), sum(values)) == (sorted(keys), 3000)
            return values

    with ThreadPoolExecutor() as pool:
        transfers, resharding = pool.submit(transfer), pool.submit(made.cli, "shards", 4, "--node", others[0].address)
        try:
            while not resharding.done():
                wait_until("a search", lambda: balances(others[1]))
            resharding.result()
            victim.kill()
            for node in others * 10:
                wait_until("a search", lambda node=node: balances(node))
        finally:
            done.set()
        transfers.result()
    victim.start()
    made.wait_healthy()
    assert set(balances(victim)) != {100}
    for key in keys:
        value = int(victim.call("HGET", key, "n"))
        assert key in found(victim, f"@n:[{value} {value}]")


def test_expired_and_replaced_documents_are_not_found(server, engine):
    node = server({"enable-debug-command": "yes"}, engine)
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    create(node)
    for number in range(5):
        node.call("HSET", f"d:{number}", "t", "red", "n", 1)
    node.call("PEXPIRE", "d:0", 100)
    node.call("HPEXPIRE", "d:1", 100, "FIELDS", 1, "t")
    node.call("SET", "d:2", "red")
    node.call("MOVE", "d:3", 1)
    wait_until("the expiry", lambda: node.call("HGET", "d:1", "t") is None)
    assert (found(node, "red"), found(node)) == (["d:4"], ["d:1", "d:4"])
    node.call("SWAPDB", 0, 1)
    assert found(node) == ["d:3"]
    node.call("FLUSHALL")
    assert node.call("FT._LIST") == []


def test_evicted_documents_leave_the_index(server):
    with server({"maxmemory": "4mb", "maxmemory-policy": "allkeys-lru"}).client() as client:
        create(client)
        for number in range(600):
            client.call("HSET", f"d:{number}", "n", number, "other", "x" * 20_000)
        assert int(info(client, "stats")["evicted_keys"]) > 0
        wait_until("the end of eviction", lambda: 0 < len(found(client)) == client.call("DBSIZE"))


def test_a_user_needs_access_to_all_keys_of_an_index(server):
    node = server()
    create(node)
    node.call("HSET", "d:1", "n", 1)
    node.call("ACL", "SETUSER", "u", "on", "nopass", "+@search", "~d:1*")
    with node.client() as client:
        client.call("AUTH", "u", "")
        for request in ["FT.SEARCH i *", "FT.AGGREGATE i *", "FT.TAGVALS i g", "FT.INFO i"]:
            with pytest.raises(ReplyError, match="NOPERM"):
                client.call(*request.split())
        node.call("ACL", "SETUSER", "u", "%R~d:*")
        with pytest.raises(ReplyError, match="NOPERM"):
            client.call("FT.DROPINDEX", "i")
        assert found(client) == ["d:1"]


def test_a_user_who_may_read_and_write_can_search_but_not_manage_indexes(server):
    node = server()
    create(node)
    node.call("ACL", "SETUSER", "u", "on", "nopass", "+@read", "+@write", "-@dangerous", "~*")
    with node.client() as client:
        client.call("AUTH", "u", "")
        client.call("HSET", "d:1", "n", 1)
        assert found(client) == ["d:1"]
        for request in ["FT.INFO i", "FT._LIST", "FT.CREATE j SCHEMA a TAG", "FT.ALIASADD a i", "FT.DROPINDEX i"]:
            with pytest.raises(ReplyError, match="NOPERM"):
                client.call(*request.split())


def test_a_client_of_another_database_cannot_delete_the_documents(server):
    node = server()
    create(node)
    node.call("HSET", "d:1", "n", 1)
    with node.client() as client:
        assert "database 0" in str(client.pipeline([("SELECT", 1), ("FT.DROPINDEX", "i", "DD")])[1])
    assert found(node) == ["d:1"]
    node.call("FT.DROPINDEX", "i", "DD")
    assert (node.call("DBSIZE"), node.call("FT._LIST")) == (0, [])


def test_bad_input_is_refused_or_counted(server):
    node = server()
    create(node)
    node.call("HSET", "d:short", "v", "abc")
    node.call("HSET", "d:nan", "v", blob(float("nan"), 0))
    node.call("HSET", "d:good", "g", "red")
    assert (found(node), node.call("DBSIZE")) == (["d:good"], 3)
    described = node.call("FT.INFO", "i")
    assert int(described[described.index("hash_indexing_failures") + 1]) == 2
    assert found(node, "@g:{$p}", "PARAMS", 2, "p", "x|red") == []
    for request, cause in [(["red )"], "offset 4"), (["(" * 5000], "nest"), (["*", "EXPLAINSCORE"], "EXPLAINSCORE")]:
        with pytest.raises(ReplyError, match=cause):
            found(node, *request)


def test_long_names_count_against_the_memory_of_a_query(server):
    with server().client() as client:
        create(client)
        client.pipeline([("HSET", f"d:{number}", "n", 1) for number in range(300)])
        for size, cause in (1 << 20, "256 MiB"), (3 << 20, "names and paths"):
            with pytest.raises(ReplyError, match=cause):
                client.call("FT.AGGREGATE", "i", "*", "APPLY", 1, "AS", "x" * size)


def test_a_filter_drops_documents_that_lack_its_field(server):
    node = server()
    create(node)
    node.call("HSET", "d:1", "n", 7.5)
    node.call("HSET", "d:2", "t", "red")
    assert node.call("FT.AGGREGATE", "i", "*", "LOAD", 1, "@n", "FILTER", "floor(@n)==7") == [1, [b"n", b"7.5"]]


def test_definitions_travel_with_a_backup(server, tmp_path):
    archive = Archive(tmp_path)
    source, restored = server({"backup-url": archive.url}), server({"shards": 2})
    wait_for_full_backup(source)
    create(source)
    source.call("HSET", "d:1", "t", "running foxes")
    archive.mark(source, "end")
    archive.restore(restored)
    assert found(restored, "run fox") == ["d:1"]


def test_a_live_import_copies_definitions(server):
    """The source stands in for a Redis with search. A kvorum server answers its FT.* commands."""
    described, importer = server(), server()
    create(described)
    # Auxiliary data of a module, and no key.
    rdb = b"REDIS0011\xf7\x81" + bytes(range(1, 9)) + b"\x02\x01\x00\xff" + bytes(8)
    stream = b"".join(map(Client.encode, [("HSET", "d:1", "g", "red"), ("FT._ALIASADDIFNX", "alias", "i")]))

    def encoded(reply):
        if isinstance(reply, list):
            return b"*%d\r\n" % len(reply) + b"".join(map(encoded, reply))
        return Client.encode([reply]).removeprefix(b"*1\r\n")

    class Source(socketserver.StreamRequestHandler):
        def handle(self):
            for line in filter(bytes.strip, self.rfile):
                match [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2] for _ in range(int(line[1:]))]:
                    case [b"PSYNC", *_]:
                        self.wfile.write(b"+FULLRESYNC %s 0\r\n$%d\r\n" % (b"a" * 40, len(rdb)) + rdb + stream)
                    case [b"INFO", *_]:
                        self.wfile.write(encoded("redis_version:8.0.0\r\nrole:master\r\n"))
                    case [name, *args] if name.startswith(b"FT."):
                        self.wfile.write(encoded(described.call(name, *args)))
                    case [*args] if b"ACK" not in args:
                        self.wfile.write(b"+OK\r\n")

    with socketserver.ThreadingTCPServer((HOST, 0), Source) as source:
        threading.Thread(target=source.serve_forever).start()
        try:
            importer.call("REPLICAOF", *source.server_address)
            wait_until("the import", lambda: importer.call("FT._LIST") and importer.call("FT.ALIASLIST", "i"), 20)
            wait_until("the document", lambda: found(importer, "@g:{red}") == ["d:1"])
        finally:
            importer.kill()
            source.shutdown()


def test_powers_and_partial_times(server):
    node = server()
    create(node)
    node.call("HSET", "d:1", "n", 1)
    for expression, value in [
        ("2^3^2", 512),
        ("parsetime('1970-02', '%Y-%m')", 31 * 86_400),
        ("parsetime('1970-01-02 13', '%F %H')", 37 * 3600),
        ("parsetime('1970-01-01 00:01:02', '%F %T')", 62),
    ]:
        assert node.call("FT.AGGREGATE", "i", "*", "APPLY", expression, "AS", "x")[1] == [b"x", b"%d" % value]


def test_an_embedding_in_json_is_packed(server):
    node, numbers = server(), [number / 8 for number in range(384)]
    node.call("FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$.v", "AS", "v", *TYPES["v"].replace("DIM 2", "DIM 384").split())
    node.call("JSON.SET", "d", "$", "{}")
    node.call("JSON.SET", "d", "$.v", json.dumps(numbers))
    assert max(node.call("MEMORY", "USAGE", "d"), node.call("JSON.DEBUG", "MEMORY", "d")) < 2000
    assert found(node, "@v:[VECTOR_RANGE 0 $q]", "PARAMS", 2, "q", struct.pack("<384f", *numbers)) == ["d"]
    assert node.call("JSON.GET", "d", "$.v[?(@<0.2)]") == b"[0.0,0.125]"
    node.call("JSON.SET", "d", "$.v[0]", "null")
    assert node.call("MEMORY", "USAGE", "d") > 6000
    assert json.loads(node.call("JSON.GET", "d", ".v")) == [None, *numbers[1:]]


def test_tfidf_counts_the_wildcard_as_one_word(server):
    node = server()
    create(node)
    node.call("HSET", "d:1", "t", "red red")
    node.call("HSET", "d:2", "n", 1)
    assert node.call("FT.SEARCH", "i", "*", "SCORER", "TFIDF", "WITHSCORES", "NOCONTENT") == [2, b"d:2", b"1", b"d:1", b"0.5"]


def test_optional_and_weighted_filters_rank_their_matches(server):
    node = server({"shards": 4})
    create(node)
    for number, tags in enumerate(["a", "b", "a,b"]):
        node.call("HSET", f"d:{number}", "g", tags, "n", number, "t", "red")
    for query, order in {
        "red ~@g:{b}": "120",
        "(@g:{a})=>{$weight:0.5} | @g:{b}": "210",
        "@g:{a} ~@n:[2 2]": "20",
        "~(@g:{a} | @g:{b})": "201",
        "(red @g:{b}) | @g:{a}": "120",
    }.items():
        assert node.call("FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", 2)[1:] == [f"d:{it}".encode() for it in order], query
