"""RedisVL's hybrid queries."""

import struct
import sys

from redisvl.index import SearchIndex
from redisvl.query import HybridQuery
from redisvl.query.filter import Tag

VECTOR = {"name": "v", "type": "vector", "attrs": {"dims": 2, "algorithm": "hnsw", "distance_metric": "l2"}}
FIELDS = [{"name": "text", "type": "text"}, {"name": "kind", "type": "tag"}, VECTOR]


def ranked(**options):
    query = HybridQuery("boots", "text", [0, 0], "v", return_fields=["text"], stopwords=None, **options)
    return [row["text"] for row in index.query(query)]


index = SearchIndex.from_dict({"index": {"name": "shop", "prefix": "item"}, "fields": FIELDS}, redis_url=sys.argv[1])
index.create()
items = enumerate([("sandals", "shoe"), ("hat", "other"), ("boots", "shoe")])
index.load([{"id": str(x), "text": text, "kind": kind, "v": struct.pack("<2f", x, 0)} for x, (text, kind) in items], id_field="id")
assert ranked()[-1] == "hat"
assert ranked(combination_method="LINEAR", linear_alpha=0.9, text_scorer="BM25STD.NORM") == ["boots", "sandals", "hat"]
assert ranked(combination_method="LINEAR", linear_alpha=0.01, vector_search_method="KNN") == ["sandals", "hat", "boots"]
shoes = ranked(filter_expression=Tag("kind") == "shoe", vector_search_method="RANGE", range_radius=2, combination_method="RRF")
assert sorted(shoes) == ["boots", "sandals"]
assert SearchIndex.from_existing("shop", redis_url=sys.argv[1]).schema.field_names == ["text", "kind", "v"]
index.delete()
