"""A write fails a WATCH as it does in Redis, even if it has no effect; the docs list the exceptions."""

import pytest

KEYS = [*"snlhtuzgpx", "absent"]
SETUP = """FLUSHALL; SET s 1; SET n 1 EXAT 9000000000; RPUSH l a; HSET h a 1 e 1; HEXPIREAT h 9000000000 FIELDS 1 e; SADD t a
SADD u a; ZADD z 1 a; GEOADD g 1 1 a; PFADD p a; PFCOUNT p; XADD x 1 a 1; XADD x 2 a 1; XGROUP CREATE x g 0
XREADGROUP GROUP g c COUNT 1 STREAMS x >"""
WRITES = """SET s 1; SET s 1 NX; SET absent 1 XX; SET s 1 IFEQ 2; SET absent 1 PXAT 1; SETNX s 1; GETSET s 1; MSET s 1
MSETNX s 1 absent 1; MSETEX 1 s 1 NX; APPEND s ''; APPEND absent ''; SETRANGE s 0 ''; SETRANGE s 0 1; INCRBY s 0
INCRBYFLOAT s 0; INCREX s UBOUND 1; INCREX s BYINT 0; INCREX absent PXAT 1; GETEX s; GETEX s PERSIST
GETEX n EXAT 9000000000; GETDEL absent; DELEX s IFEQ 2; SETBIT s 0 0; SETBIT s 99 0; BITFIELD s SET u8 0 49
BITFIELD s INCRBY u8 0 0; BITFIELD s GET u8 0; BITFIELD s OVERFLOW FAIL INCRBY u8 0 999
BITOP OR s s; BITOP OR absent absent; PFADD p a; PFADD p; PFMERGE p
PFMERGE p absent; PFCOUNT p; DEL absent s; UNLINK absent; TOUCH s; PERSIST s; EXPIRE s 99 XX; EXPIREAT n 9000000000
EXPIRE n 99 GT; RENAME s s; RENAMENX s s; RENAMENX s n; COPY s n; COPY s n REPLACE; COPY s n DB 1; MOVE absent 1
SORT l ALPHA STORE l; SORT absent STORE absent
LTRIM l 0 -1; LTRIM l -9 9; LTRIM absent 0 -1; LSET l 0 a; LREM l 0 b; LINSERT l BEFORE b c; LPOP l 0; RPOP l 0
LPUSHX absent a; LMOVE l l LEFT LEFT; RPOPLPUSH absent l; LMPOP 1 absent LEFT
HSET h a 1; HSETNX h a 1; HDEL h b; HINCRBY h a 0; HINCRBYFLOAT h a 0; HPERSIST h FIELDS 1 a; HEXPIRE h 99 FIELDS 1 b
HEXPIRE h 99 XX FIELDS 1 a; HEXPIREAT h 9000000000 FIELDS 1 e; HGETEX h FIELDS 1 a; HGETEX h PERSIST FIELDS 1 a
HGETEX h EX 99 FIELDS 1 b; HGETDEL h FIELDS 1 b; HSETEX h FNX FIELDS 1 a 1; HSETEX h FXX FIELDS 1 b 1
HSETEX h PXAT 1 FIELDS 1 b 1; HSETEX absent FXX FIELDS 1 b 1
SADD t a; SREM t b; SPOP t 0; SMOVE t t a; SMOVE t u a; SMOVE t u b; SUNIONSTORE t t; SINTERSTORE absent t absent
SDIFFSTORE absent t u; ZADD z 1 a; ZADD z NX 2 a; ZADD z GT 0 a; ZADD z XX 1 b; ZADD z INCR 0 a; ZINCRBY z 0 a; ZREM z b
ZPOPMIN z 0; ZREMRANGEBYRANK z 5 6; ZREMRANGEBYSCORE z 5 6; ZREMRANGEBYLEX z [x [y; ZUNIONSTORE z 1 z
ZRANGESTORE z z 0 -1; ZRANGESTORE absent z 5 6; ZDIFFSTORE absent 2 z z; GEOADD g 1 1 a; GEORADIUS g 9 9 1 m STORE absent
XTRIM x MAXLEN 9; XTRIM x MAXLEN ~ 1; XDEL x 9; XDELEX x IDS 1 9; XADD absent NOMKSTREAM * a 1; XACK x g 9
XACKDEL x g IDS 1 9; XACKDEL x g IDS 1 1; XGROUP CREATE absent g 0 MKSTREAM; XGROUP DESTROY x other; XCLAIM x g c 0 9
XREADGROUP GROUP g c STREAMS x >; XREADGROUP GROUP g d STREAMS x 0"""


def commands(text):
    return [[word.strip("'") for word in line.split()] for line in text.replace("\n", ";").split(";")]


def failed_watches(client, write):
    def fails(key):
        return client.pipeline([*commands(SETUP), ["WATCH", key], write, ["MULTI"], ["PING"], ["EXEC"]])[-1] is None

    return [key for key in KEYS if key in write and fails(key)]


@pytest.mark.peer
@pytest.mark.parametrize("shards", [1, 4])
def test_watches_fail_as_in_redis(server, shards):
    with server({"shards": shards}).client() as ours, server(kind="redis8").client() as theirs:
        seen = [(" ".join(it), failed_watches(ours, it), failed_watches(theirs, it)) for it in commands(WRITES)]
    assert [it for it in seen if it[1] != it[2]] == []
