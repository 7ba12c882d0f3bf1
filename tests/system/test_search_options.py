"""The options of queries and definitions, and the values that aggregations work on."""

import json
import random
import re

import pytest
from harness import ReplyError, info, wait_until
from test_search import WORDS, blob, create, found, put, random_query


def pairs(row):
    return {name.decode(): value.decode() for name, value in zip(row[::2], row[1::2], strict=True)}


def last_values(node, steps):
    return [row[-1].decode() for row in node.call("FT.AGGREGATE", "i", "*", *steps.split())[1:]]


@pytest.mark.parametrize("on", ["HASH", "JSON"])
def test_filters_highlights_and_fusion_agree_with_a_scan(server, on):
    rng = random.Random(2)
    with server({"shards": 3}).client() as client:
        create(client, on, "FILTER", "@n >= 4 && @g != 'fox' && !startswith(@__key, 'd:7')", "SCORE_FIELD", "n")
        stored = {f"d:{number}": put(client, rng, f"d:{number}", on) for number in range(80)}
        for _ in range(40):
            key, word, (query, matches) = f"d:{rng.randrange(80)}", rng.choice(WORDS), random_query(rng)
            stored[key] = put(client, rng, key, on)
            model = {key: it for key, it in sorted(stored.items()) if it["n"] >= 4 and it["g"] != "fox" and key[:3] != "d:7"}
            by_score = sorted(model, key=lambda it, model=model: -model[it]["n"])
            assert found(client, "*", "SCORER", "DOCSCORE") == by_score
            page = client.call("FT.SEARCH", "i", "*", "RETURN", 1, "t", "LIMIT", 33, 4)
            assert page == [len(model), *(it for key in by_score[33:37] for it in (key.encode(), [b"t", model[key]["t"].encode()]))]

            with_word = [key for key in by_score if word in model[key]["t"].split()][:8]
            rows = client.call("FT.SEARCH", "i", word, "SCORER", "DOCSCORE", "LIMIT", 0, 8, "RETURN", 1, "t", "HIGHLIGHT")[2::2]
            assert [pairs(row)["t"] for row in rows] == [model[key]["t"].replace(word, f"<b>{word}</b>") for key in with_word]

            nearest = sorted((sum(x * x for x in it["v"]), key) for key, it in model.items() if matches(it))[:5]
            ranks = [(key, 1 / (60 + rank)) for keys in (with_word, [it[1] for it in nearest]) for rank, key in enumerate(keys, 1)]
            linear = [(key, 0.25 * model[key]["n"]) for key in with_word] + [(key, 8 / (1 + it)) for it, key in nearest]
            for fusion, shares in ("RRF 2", ranks), ("LINEAR 6 ALPHA 0.25 BETA 8", linear):
                fused = sorted({(-sum(share for of, share in shares if of == key), key) for key, _ in shares})
                head, tail = f"FT.HYBRID i SEARCH {word} SCORER DOCSCORE VSIM @v $q KNN 2 K 5 FILTER", f"COMBINE {fusion} WINDOW 8"
                _, total, _, rows, *_ = client.call(*head.split(), query, *tail.split(), "PARAMS", 2, "q", blob(0, 0))
                expected = [(key, pytest.approx(-score)) for score, key in fused[:10]]
                assert (total, [(it["__key"], float(it["__score"])) for it in map(pairs, rows)]) == (len(fused), expected)


@pytest.mark.parametrize("on", ["HASH", "JSON"])
def test_the_filter_of_an_index_treats_missing_fields_as_redis_does(server, on):
    node = server()
    node.call(*(("HSET", "d:1", "n", 1) if on == "HASH" else ("JSON.SET", "d:1", "$", '{"n":1}')))
    excluding = ["@g!='a'", "1!=@x", "@g==@x", "@g<=@x", "@g==NULL", "!@g", "@x+1!=2", "!startswith(@g,'a')", "case(@g,1,1)", "upper(@g)||@n"]
    including = ["!(@g=='a')", "@g!='a'||@n==1", "@g||@n", "!exists(@g)||upper(@g)", "case(@n,1,@g)", "@g==@x+1||@n"]
    for expression in excluding + including:
        create(node, on, "FILTER", expression)
        assert found(node) == ["d:1"] * (expression in including), expression
        node.call("FT.DROPINDEX", "i")


def test_json_numbers_are_numbers_and_keep_their_digits(server):
    node, prices = server({"shards": 2}), ["0.12345678901234566", "2", "9.5", "10", "9007199254740993"]
    node.call("FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$.tags[*]", "AS", "tags", "TAG")
    for price in prices:
        node.call("JSON.SET", price, "$", json.dumps({"price": json.loads(price), "cap": 10, "tags": ["x", "y"]}))
    assert last_values(node, "LOAD 3 $.price AS p SORTBY 1 @p") == prices
    assert last_values(node, "LOAD 6 $.cap AS cap $.price AS p FILTER @p<@cap") == prices[:3]
    assert last_values(node, "LOAD 3 $.price AS p APPLY -@p AS p SORTBY 1 @p LIMIT 1 2") == ["-10", "-9.5"]
    assert last_values(node, "LOAD 3 $.price AS p SORTBY 1 @p DIALECT 3") == [f"[{it}]" for it in prices]
    assert last_values(node, "LOAD 3 $.price AS p GROUPBY 1 @p") == prices
    assert prices[-1] in last_values(node, "LOAD 3 $.price AS p APPLY to_str(@p) AS text")
    assert last_values(node, "LOAD 1 @tags LIMIT 0 1 DIALECT 3") == ['["x","y"]']


def test_sortable_fields_are_aggregated_in_lower_case_unless_loaded(server):
    node = server()
    node.call("FT.CREATE", "i", "SCHEMA", "color", "TAG", "SORTABLE")
    for number, color in enumerate(["Red", "red", "blue"] * 4):
        node.call("HSET", number, "color", color)
    assert last_values(node, "GROUPBY 1 @color") == ["blue", "red"]
    assert last_values(node, "LOAD 1 @color GROUPBY 1 @color") == ["Red", "blue", "red"]
    assert last_values(node, "SORTBY 1 @color MAX 1 LOAD 1 @color") == ["Red"]
    assert last_values(node, "SORTBY 1 @color APPLY upper(@color) AS c LIMIT 0 11") == ["BLUE"] * 4 + ["RED"] * 7


def test_the_fused_score_can_be_named_without_combine(server):
    node = server()
    node.call(*"FT.CREATE i SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2".split())
    node.call("HSET", "d", "t", "red", "v", "aaa?")
    reply = str(node.call(*"FT.HYBRID i SEARCH red VSIM @v $q YIELD_SCORE_AS near YIELD_SCORE_AS fused PARAMS 2 q aaa?".split()))
    assert "'near'" in reply and "'fused'" in reply
    with pytest.raises(ReplyError, match="before the YIELD_SCORE_AS"):
        node.call(*"FT.HYBRID i SEARCH red VSIM @v $q YIELD_SCORE_AS a YIELD_SCORE_AS b COMBINE RRF 0 PARAMS 2 q aaa?".split())


def test_words_end_at_typographic_punctuation(server):
    node = server()
    create(node)
    node.call("HSET", "d:1", "t", "\ufeffthe customer\u2019s “refund” today—finally… price\u00a0list café", "g", "a-b@c.org")
    for query in ["customer", "customer\u2019s", "“refund”", '"today finally"', "today—fin*", "list", "w'caf?'", "w'*f?'", "today—f*", "w'to*—and—f*'", "@g:{$m}"]:
        assert found(node, query, "PARAMS", 2, "m", r"a\-b\@c\.org") == ["d:1"], query
    for query in ["w'caf??'", "today—never", "today—x*", "$m"]:
        assert found(node, query, "PARAMS", 2, "m", "—") == [], query


def test_the_pieces_of_a_word_match_as_a_phrase(server):
    create(node := server())
    for number, text in enumerate(["at D\u2019Arcy\u2019s inn", "Arcy d s", "d minor, Arcy\u2019s"]):
        node.call("HSET", f"d:{number}", "t", text)
    name = "D\u2019Arcy\u2019s"
    for query in [name, f"@t:{name}", f"w'{name}'", "d\u2019ar*", "$name"]:
        for options in [], ["VERBATIM"], ["SLOP", 5], ["DIALECT", 1]:
            assert found(node, query, "PARAMS", 2, "name", name, *options) == ["d:0"], (query, options)
    for separator in "\u3000\uff0c\u00a0":
        assert found(node, f"inn{separator}arcy") == ["d:0"]


def test_a_search_takes_one_sortby(server):
    create(node := server())
    with pytest.raises(ReplyError, match="Multiple SORTBY steps"):
        found(node, "*", "SORTBY", "n", "DESC", "SORTBY", "t")


def test_summaries_have_the_passages_with_most_words(server):
    node = server()
    create(node)
    node.call("HSET", "d:1", "t", "Foxes one two three four five\nred fox six seven eight nine.", "g", "fox")
    for request, expected in {
        "fox|red SUMMARIZE FRAGS 1 LEN 2 HIGHLIGHT TAGS [ ]": "five [red] [fox] six... ",
        "fox SUMMARIZE FIELDS 1 t LEN 2 SEPARATOR |": "Foxes one|red fox six|",
        "@g:{fox} SUMMARIZE LEN 1 HIGHLIGHT": "Foxes one two",
    }.items():
        assert pairs(node.call("FT.SEARCH", "i", *request.split())[2]) == {"t": expected, "g": "fox"}


def test_scores_can_be_normalized_or_ignore_frequencies(server):
    node = server({"shards": 4})
    create(node)
    node.call("FT.CREATE", "plain", "NOFREQS", "NOOFFSETS", "NOFIELDS", "SCHEMA", "t", "TEXT")
    for count in range(1, 5):
        node.call("HSET", f"d:{count}", "t", "red " * count + "fox " * (4 - count))

    def scores(index, scorer):
        return [float(it) for it in node.call("FT.SEARCH", index, "red", "NOCONTENT", "WITHSCORES", "SCORER", scorer)[2::2]]

    usual = scores("i", "BM25STD")
    assert scores("i", "BM25STD.NORM") == pytest.approx([it / usual[0] for it in usual])
    assert scores("plain", "BM25STD") == [usual[-1]] * 4
    for request, cause in {
        "FT.SEARCH plain red HIGHLIGHT": "NOOFFSETS",
        "FT.HYBRID i SEARCH red VSIM @t $q": "not a VECTOR",
        "FT.HYBRID i SEARCH red VSIM @v $q": "No such parameter",
        "FT.HYBRID i SEARCH red VSIM @v $q VERBATIM": "VERBATIM",
        "FT.CREATE j FILTER @n> SCHEMA n NUMERIC": "Syntax error",
        "FT.CONFIG SET NOTHING 1": "Invalid option",
    }.items():
        with pytest.raises(ReplyError, match=re.escape(cause)):
            node.call(*request.split())


def test_settings_change_the_defaults_and_limits(server):
    node = server({"search-min-prefix": 1})
    create(node)
    node.call("HSET", "d:1", "t", "red")
    assert found(node, "r*") == ["d:1"]
    assert node.call("FT.CONFIG", "SET", "default_dialect", 2) == "OK"
    assert node.call("FT.CONFIG", "GET", "DEFAULT*") == [["DEFAULT_DIALECT", b"2"]]
    assert [node.call("FT.SEARCH", "i", "-blue fox", *options)[0] for options in ([], ["DIALECT", 1])] == [0, 1]
    node.call("CONFIG", "SET", "search-max-search-results", 5)
    with pytest.raises(ReplyError, match="maximum of 5"):
        found(node)


def test_options_written_for_the_module_apply(server, tmp_path):
    (tmp_path / "redis.conf").write_text("loadmodule /modules/redisearch.so NOGC minprefix 1 TIMEOUT soon\n")
    node = server({"config": tmp_path / "redis.conf"})
    node.call("FT.CREATE", "i", "SCHEMA", "name", "TEXT")
    node.call("HSET", "city", "name", "Oslo")
    assert found(node, "o*") == ["city"]
    assert node.call("FT.CONFIG", "SET", "MAXPREFIXEXPANSIONS", 10000) == node.call("FT.CONFIG", "SET", "ON_TIMEOUT", "fail") == "OK"
    with pytest.raises(ReplyError, match="Invalid option"):
        node.call("FT.CONFIG", "SET", "ON_TIMEOUT", "RETURN")


@pytest.mark.heavy
def test_the_longest_idle_cursors_make_way(server):
    node = server()
    node.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    with node.client() as client:
        client.pipeline([("HSET", number, "n", number, "text", "x" * 4000) for number in range(200)])

    def open_cursor():
        return node.call(*"FT.AGGREGATE i * LOAD * SORTBY 1 @n MAX 200 WITHCURSOR COUNT 1".split())[1]

    def is_open(cursor):
        with node.client() as client:
            return not isinstance(client.pipeline([("FT.CURSOR", "READ", "i", cursor)])[0], ReplyError)

    def memory(field):
        with node.client() as client:
            return int(info(client, "everything")[field])

    cursors = [open_cursor() for _ in range(40)]
    wait_until("the cursors are counted", lambda: memory("used_memory") > 30 << 20)
    node.call("CONFIG", "SET", "maxmemory", memory("used_memory") - (10 << 20))
    wait_until("cursors make way for writes", lambda: memory("search_cursors") < 40 and node.call("SET", "key", 1))
    assert is_open(cursors[-1]) and not is_open(cursors[0])
    node.call("CONFIG", "SET", "maxmemory", 0, "search-max-query-memory", "4mb")
    assert is_open(wait_until("they make way for a new cursor", open_cursor))
    node.call("FT.DROPINDEX", "i")
    wait_until("they end with their index", lambda: memory("search_cursors") == 0)


def test_changing_a_setting_needs_the_permission_for_config_set(server):
    node = server()
    for rules, may_set in {"+@all -config": False, "+@all -config|set": False, "+ft.config +config|set": True}.items():
        node.call("ACL", "SETUSER", "app", "reset", "on", "nopass", *rules.split())
        with node.client() as client:
            _, changed, read = client.pipeline([("AUTH", "app", "any"), ("FT.CONFIG", "Set", "MINPREFIX", 3), ("FT.CONFIG", "GET", "MINPREFIX")])
        assert ("OK" if may_set else "'config|set'") in str(changed)
        assert read == [["MINPREFIX", b"3" if may_set else b"2"]]


@pytest.mark.heavy
def test_a_burst_of_abandoned_cursors_refuses_no_write(server):
    with server().client() as client:
        client.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
        client.pipeline([("HSET", number, "n", number, "text", "x" * 4000) for number in range(200)])
        client.call("CONFIG", "SET", "maxmemory", int(info(client)["used_memory"]) + (12 << 20))
        for _ in range(150):
            assert client.call(*"FT.AGGREGATE i * LOAD * SORTBY 1 @n MAX 200 WITHCURSOR COUNT 1".split())[1]
            assert client.call("SET", "key", 1) == "OK"
        assert int(info(client, "everything")["search_cursors"]) < 20
