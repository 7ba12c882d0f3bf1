"""The data and the queries of the replay corpus's variant "search"."""

import json
import struct

from harness import ENGINES, wait_until

TAG_PREFIXES = "queue:*: jobs:"
# Only a node that calls itself a cluster answers CLUSTER KEYSLOT.
NODE_SETTINGS = {"hash-tag-prefixes": TAG_PREFIXES, "cluster-identity": "cluster"}
# The keys of each group share a slot only because of `TAG_PREFIXES`.
KEY_GROUPS = [[f"{prefix}{name}" for name in ("waiting", "active", "done")] for prefix in ("queue:a:", "queue:b:", "jobs:")]
NAMES = ("Running shoes", "Hiking boots for runners", "The red coat", "Walking shoe", "Caf\u00e9 table")
COLORS = ("Red", "red;blue", "green")
PRODUCTS = f"""FT.CREATE products PREFIX 3 {" ".join(f"{engine}.product:" for engine in ENGINES)} STOPWORDS 1 for SCHEMA
    name TEXT WEIGHT 2 color TAG SEPARATOR ; CASESENSITIVE price NUMERIC SORTABLE place GEO note TAG INDEXMISSING
    shape VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"""
# The graph is small enough for exact results.
ARTICLES = """FT.CREATE articles ON JSON PREFIX 1 article: SCHEMA $.title AS title TEXT NOSTEM $.tags[*] AS tags TAG
    $.rank AS rank NUMERIC $.shape AS shape VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE M 8"""
NEAREST = "*=>[KNN 3 @shape $point]"
# For each index or alias, the field to sort by and the queries. Each query matches some documents, but not all.
QUERIES = {
    "products": ("price", ["run", "the", "caf\u00e9", "@color:{red}", "@place:[13 52 30 km]", "ismissing(@note)", NEAREST]),
    "shop": ("price", ['"running shoes"', "@price:[3 (9]"]),
    "articles": ("rank", ["@title:shoe", "@tags:{blue}", "@stock:[1 1]", NEAREST]),
}


def vector(*numbers):
    return struct.pack(f"<{len(numbers)}f", *numbers)


def product(number):
    return f"{ENGINES[number % len(ENGINES)]}.product:{number}"


def add_documents(client, numbers):
    for number in numbers:
        name, color = NAMES[number % len(NAMES)], COLORS[number // 2 % len(COLORS)]
        fields = ("name", name, "color", color, "price", number, "place", f"{13 + number / 10},52", "shape", vector(number, 9))
        client.call("HSET", product(number), *fields, *(("note", "sale") if number % 4 else ()))
        article = {"title": name, "tags": color.split(";"), "rank": number, "stock": number % 4, "shape": [number, 9]}
        client.call("JSON.SET", f"article:{number}", "$", json.dumps(article))
        for waiting, active, done in KEY_GROUPS:
            client.call("RPUSH", waiting, number, -number)
            client.call("LMOVE", waiting, active, "LEFT", "RIGHT")
            client.call("EVAL", "redis.call('rpush', KEYS[2], redis.call('llen', KEYS[1]))", 2, active, done)


def write_before_snapshot(client):
    for line in (PRODUCTS, "FT.ALIASADD shop products", "FT.CREATE dropped PREFIX 1 none: SCHEMA name TEXT"):
        client.call(*line.split())
    add_documents(client, range(15))


def write_after_snapshot(client):
    for line in (ARTICLES, "FT.ALTER articles SCHEMA ADD $.stock AS stock NUMERIC", "FT.DROPINDEX dropped"):
        client.call(*line.split())
    add_documents(client, range(15, 30))
    client.call("DEL", product(5), "article:3")
    client.call("HSET", product(4), "name", "Run flat tyre", "price", 99)


def decoded(reply):
    if isinstance(reply, list):
        return [decoded(item) for item in reply]
    return reply.decode() if isinstance(reply, bytes) else reply


def answers(server):
    """The replies that depend on the index definitions and on the prefix rules, by request."""
    indexes = sorted(decoded(server.call("FT._LIST")))
    requests = {"groups": "FT.AGGREGATE products * GROUPBY 1 @color REDUCE SUM 1 @price AS sum SORTBY 2 @sum ASC".split()}
    for index, (field, queries) in QUERIES.items():
        if index != "articles" or index in indexes:
            options = ("SORTBY", field, "RETURN", 1, field, "LIMIT", 0, 99, "PARAMS", 2, "point", vector(10, 4.5), "DIALECT", 2)
            requests |= {f"{index} {query}": ("FT.SEARCH", index, query, *options) for query in queries}
    for keys in KEY_GROUPS:
        # Unlike the digest, a read looks for the key in the shard that its slot names.
        requests |= {key: ("LRANGE", key, 0, -1) for key in keys}
    # A search gets LOADING while its index is being built.
    replies = wait_until("the requests succeed", lambda: [server.call(*request) for request in requests.values()])
    return {"indexes": indexes, **dict(zip(requests, decoded(replies), strict=True))}


def slots(node):
    keys = [*(key for group in KEY_GROUPS for key in group), "queue:a", "queue:a:{tag}", "x{jobs:1}", "no rule"]
    return {key: node.call("CLUSTER", "KEYSLOT", key) for key in keys}
