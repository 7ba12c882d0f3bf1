//! Verifies the documented costs on the disk engines by running each command on values of size N and 10 N.

use std::cell::Cell;
use std::sync::Arc;

use super::cost;
use crate::command::events::EventFilter;
use crate::command::{Handler, ReadContext, Shared, WriteContext, table};
use crate::level::Level;
use crate::resp::{Protocol, ReplyBuffer};
use crate::storage::rows::{RowOptions, bytes_read};
use crate::storage::store::Store;
use crate::storage::{EncodingSettings, EngineKind, KeyspaceRules};
use crate::types::rng::Rng;
use crate::types::{ClockStep, Db, UnixMs};

const SMALL_ELEMENTS: usize = 600;
/// Large enough that even the smaller string is stored in pages.
const STRING_BYTES_PER_ELEMENT: usize = 2000;
/// Allows for the fuller tree nodes and the extra tree level of the larger value.
const SLACK_BYTES: usize = 24 << 10;
const SHARED: Shared = Shared {
    databases: 16,
    bulk_max_bytes: 512 << 20,
    one_shard: true,
    events: EventFilter::OFF,
    clock_step: ClockStep::NONE,
};

/// Requests that run once per element, with `#` replaced by the element's number.
const FILL: &str = "HSET hash e# #; HPEXPIREAT hash 9000000 FIELDS 1 e#; RPUSH list e# an-element-that-makes-the-list-longer-than-the-slack; SADD set e#; ZADD zset # e#; ZADD words 0 e#; \
    GEOADD places 10.# 20.# e#; XADD stream #-1 field value; XREADGROUP GROUP group consumer STREAMS stream >; PFADD counter e#; \
    BF.ADD filter e#; JSON.ARRAPPEND json $.many #";
const SET_UP: &str = r#"SET number 1; SADD few e5; ZADD pair 1 e5; XGROUP CREATE stream group 0 MKSTREAM; BF.RESERVE filter 0.01 100000; JSON.SET json $ {"many":[],"n":1,"s":"s","b":true}"#;

/// Requests whose cost must not grow with the size of the value, unless their reply does.
const BOUNDED: &str = "\
    APPEND string x; BITCOUNT string 9 99; BITFIELD string INCRBY u8 99999 1; BITFIELD_RO string GET u8 99999; BITPOS string 1; \
    DECR number; DECRBY number 2; DELEX string IFEQ x; DELIFEQ string x; GET string; GETBIT string 99999; GETDEL string; \
    GETEX string EX 9; GETRANGE string 9 99; GETSET string x; INCR number; INCRBY number 2; INCRBYFLOAT number 2; INCREX number; \
    MGET string; MSET string x; MSETEX 1 string x; MSETNX string x; PSETEX string 9 x; SET string x; SET string x IFEQ y; \
    SET string x NX; SETBIT string 99999 0; SETEX string 9 x; SETNX string x; SETRANGE string 99999 x; STRLEN string; \
    SUBSTR string 9 99; \
    DEL @; DUMP @; EXISTS @; EXPIRE @ 9; EXPIREAT @ 9999; EXPIRETIME @; MOVE @ 1; OBJECT ENCODING @; PERSIST @; PEXPIRE @ 9; \
    PEXPIREAT @ 9999; PEXPIRETIME @; PTTL @; RENAME @ new; RENAME number @; RENAMENX @ new; TOUCH @; TTL @; TYPE @; UNLINK @; \
    HDEL hash e5; HEXISTS hash e5; HEXPIRE hash 9 FIELDS 1 e5; HEXPIREAT hash 9999 FIELDS 1 e5; HEXPIRETIME hash FIELDS 1 e5; \
    HGET hash e5; HGETALL hash; HGETDEL hash FIELDS 1 e5; HGETEX hash PERSIST FIELDS 1 e5; HINCRBY hash e5 1; \
    HINCRBYFLOAT hash e5 1; HKEYS hash; HLEN hash; HMGET hash e5; HMSET hash new x; HPERSIST hash FIELDS 1 e5; \
    HPEXPIRE hash 9 FIELDS 1 e5; HPEXPIREAT hash 9999 FIELDS 1 e5; HPEXPIRETIME hash FIELDS 1 e5; HPTTL hash FIELDS 1 e5; \
    HRANDFIELD hash 3; HSCAN hash 0; HSET hash new x; HSETEX hash EX 9 FIELDS 1 new x; HSETNX hash new x; HSTRLEN hash e5; \
    HTTL hash FIELDS 1 e5; HVALS hash; \
    BLMOVE list new LEFT LEFT 0; BLMPOP 0 1 list LEFT; BLPOP list 0; BRPOP list 0; BRPOPLPUSH list new 0; LINDEX list 300; \
    LINSERT list BEFORE e5 x; LLEN list; LMOVE list list LEFT RIGHT; LMPOP 1 list LEFT; LPOP list; LPOS list e5; LPUSH list x; \
    LPUSHX list x; LRANGE list 300 303; LREM list 1 e5; LSET list 300 x; LTRIM list 3 -3; RPOP list; RPOPLPUSH list new; \
    RPUSH list x; RPUSHX list x; \
    SADD set new; SCARD set; SDIFF few set; SDIFFSTORE new few set; SINTER set few; SINTERCARD 2 set few; \
    SINTERSTORE new set few; SISMEMBER set e5; SMEMBERS set; SMISMEMBER set e5; SMOVE set few e6; SPOP set; SPOP set 3; \
    SRANDMEMBER set 3; SREM set e5; SSCAN set 0; SUNION set few; \
    BZMPOP 0 1 zset MIN; BZPOPMAX zset 0; BZPOPMIN zset 0; ZADD zset 300 new; ZCARD zset; ZCOUNT zset 5 +inf; ZDIFF 2 pair zset; \
    ZDIFFSTORE new 2 pair zset; ZINCRBY zset 300 e5; ZINTER 2 zset pair; ZINTERCARD 2 zset pair; ZINTERSTORE new 2 zset pair; \
    ZLEXCOUNT words [e5 +; ZMPOP 1 zset MAX; ZMSCORE zset e5; ZPOPMAX zset; ZPOPMIN zset; ZRANDMEMBER zset 3; \
    ZRANGE zset 300 303; ZRANGEBYLEX words [e5 + LIMIT 0 3; ZRANGEBYSCORE zset 5 +inf LIMIT 0 3; ZRANGESTORE new zset 300 303; \
    ZRANK zset e300; ZREM zset e5; ZREMRANGEBYLEX words [e5 [e5; ZREMRANGEBYRANK zset 300 303; ZREMRANGEBYSCORE zset 300 303; \
    ZREVRANGE zset 300 303; ZREVRANGEBYLEX words + [e5 LIMIT 0 3; ZREVRANGEBYSCORE zset +inf 5 LIMIT 0 3; ZREVRANK zset e300; \
    ZSCAN zset 0; ZSCORE zset e5; ZUNION 2 zset pair; \
    GEOADD places 1 2 new; GEODIST places e5 e6; GEOHASH places e5; GEOPOS places e5; GEORADIUS places 10.5 20.5 1 m; \
    GEORADIUS_RO places 10.5 20.5 1 m; GEORADIUSBYMEMBER places e5 1 m; GEORADIUSBYMEMBER_RO places e5 1 m; \
    GEOSEARCH places FROMMEMBER e5 BYRADIUS 1 m; GEOSEARCHSTORE new places FROMMEMBER e5 BYRADIUS 1 m; \
    XACK stream group 5-1; XACKDEL stream group IDS 1 5-1; XADD stream 99999-1 field value; \
    XAUTOCLAIM stream group other 0 300 COUNT 3; XCFGSET stream IDMP-MAXSIZE 9; XCLAIM stream group other 0 5-1; XDEL stream 5-1; \
    XDELEX stream IDS 1 5-1; XGROUP CREATE stream new 0; XGROUP DESTROY stream group; XGROUP SETID stream group 5; \
    XIDMPRECORD stream producer message 5-1; XINFO STREAM stream; XINFO GROUPS stream; XINFO CONSUMERS stream group; XLEN stream; \
    XNACK stream group FAIL IDS 1 5-1; XPENDING stream group; XPENDING stream group 300 + 3; XRANGE stream 300 + COUNT 3; \
    XREAD COUNT 3 STREAMS stream 300; XREADGROUP GROUP group consumer COUNT 3 STREAMS stream 300; \
    XREVRANGE stream 300 - COUNT 3; XSETID stream 99999-1; XTRIM stream MINID 5; \
    PFADD counter new; PFCOUNT counter; PFDEBUG ENCODING counter; PFMERGE new counter; \
    BF.ADD filter new; BF.CARD filter; BF.EXISTS filter e5; BF.INFO filter; BF.INSERT filter ITEMS new; BF.MADD filter new; \
    BF.MEXISTS filter e5; BF.RESERVE new 0.01 100; BF.SCANDUMP filter 0";

/// Requests whose cost may grow linearly with the value. The reference page must say so.
const LINEAR: &str = r#"
    BITCOUNT string; BITOP NOT new string; DIGEST string; LCS string number LEN; COPY @ new; SORT list ALPHA LIMIT 0 1;
    SORT_RO list ALPHA LIMIT 0 1; LREM list 0 e5; SUNIONSTORE new set few; ZUNIONSTORE new 2 zset pair; XTRIM stream MAXLEN 1;
    XGROUP DELCONSUMER stream group consumer;
    JSON.ARRAPPEND json $.many 1; JSON.ARRINDEX json $.many 5; JSON.ARRINSERT json $.many 0 1; JSON.ARRLEN json $.many;
    JSON.ARRPOP json $.many; JSON.ARRTRIM json $.many 0 3; JSON.CLEAR json $.n; JSON.DEBUG MEMORY json; JSON.DEL json $.n;
    JSON.FORGET json $.n; JSON.GET json $.n; JSON.MERGE json $.n 2; JSON.MGET json $.n; JSON.MSET json $.n 2;
    JSON.NUMINCRBY json $.n 2; JSON.NUMMULTBY json $.n 2; JSON.NUMPOWBY json $.n 2; JSON.OBJKEYS json; JSON.OBJLEN json;
    JSON.RESP json $.n; JSON.SET json $.n 2; JSON.STRAPPEND json $.s "s"; JSON.STRLEN json $.s; JSON.TOGGLE json $.b;
    JSON.TYPE json $.n"#;

/// These commands take the value as a binary argument, so their cost is proportional to the request.
const UNMEASURED: [&str; 3] = ["BF.LOADCHUNK", "RESTORE", "RESTORE-ASKING"];

/// Splits a list into requests. A request with `@` is repeated with a key of each type.
fn requests(list: &str) -> Vec<String> {
    let keys = ["string", "hash", "list", "set", "zset", "stream"];
    let repeat = |request: &str| {
        let count = if request.contains('@') { keys.len() } else { 1 };
        Vec::from_iter(keys[..count].iter().map(|key| request.trim().replace('@', key)))
    };
    list.split(';').flat_map(repeat).collect()
}

fn execute(store: &mut Store, request: &str) -> usize {
    let args: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
    let (db, now, level, shared) = (Db(0), UnixMs(1000), Level::OF_BUILD, &SHARED);
    let (mut rng, mut buffer) = (Rng::new(1), ReplyBuffer::default());
    let reply = &mut buffer.reply(Protocol::Resp2);
    let result = match table::find(args[0]).expect(request).handler {
        Handler::Write(write) => write(&mut WriteContext::new(store, db, now, level, shared, &mut rng), &args, reply),
        Handler::Read(read) => {
            let (rng, (hits, misses, found_nothing, touch, scope, known)) = (Cell::new(rng), Default::default());
            read(
                &ReadContext { store, db, now, level, shared, rng, hits, misses, touch, found_nothing, scope, known },
                &args,
                reply,
            )
        }
        Handler::Server(_) => panic!("{request} does not run on a store"),
    };
    result.unwrap_or_else(|error| panic!("{request}: {error}"));
    reply.len()
}

/// Returns for each request the bytes of rows read, the memory of rows written, and the reply's length.
fn measure(engine: EngineKind, elements: usize, measured: &[String]) -> Vec<[usize; 3]> {
    let (directory, rules) = (tempfile::tempdir().unwrap(), Arc::new(KeyspaceRules::new(engine, Vec::new())));
    let options = RowOptions { durable: false, overlay_rows: Some(1), ..RowOptions::default() };
    let mut store = Store::open(directory.path(), rules, &EncodingSettings::default(), &options).unwrap();
    store.begin_entry(1, 1);
    let fill = (1..=elements).flat_map(|number| requests(&FILL.replace('#', &number.to_string())));
    let string = format!("SET string {}", "x".repeat(elements * STRING_BYTES_PER_ELEMENT));
    for request in requests(SET_UP).into_iter().chain(fill).chain([string]) {
        execute(&mut store, &request);
    }
    store.commit(1).unwrap();
    store.engine_mut(Db(0), b"").prepare_sync().unwrap();
    let memory = |store: &Store| store.engine(Db(0), b"").usage().memory_bytes as usize;
    let one = |request: &String| {
        let mut view = store.view().unwrap();
        let before = memory(&view);
        let (reply_bytes, read_bytes) = bytes_read(|| execute(&mut view, request));
        [read_bytes, memory(&view) - before, reply_bytes]
    };
    measured.iter().map(one).collect()
}

/// Returns whether the documented cost on disk has a linear term.
fn is_stated_as_linear(request: &str) -> bool {
    let mut words = request.split(' ');
    let (spec, second) = (table::find(words.next().unwrap().as_bytes()).unwrap(), words.next());
    let subcommand = spec.subcommands.iter().find(|subcommand| Some(subcommand.name) == second);
    let stated = cost(spec.name, subcommand.map_or(spec.complexity, |subcommand| subcommand.complexity));
    let on_disk = stated.rsplit("<br>").next().unwrap().replace("log(N)", "").replace("log(n)", "");
    on_disk.contains("O(N") || on_disk.contains("O(n")
}

fn assert_costs(engine: EngineKind) {
    let (bounded, mut wrong) = (requests(BOUNDED), Vec::new());
    let all = [&bounded[..], &requests(LINEAR)].concat();
    let [small, large] = [SMALL_ELEMENTS, 10 * SMALL_ELEMENTS].map(|elements| measure(engine, elements, &all));
    let is_within = |index: usize, factor| (0..2).all(|at| large[index][at] <= factor * small[index][at] + SLACK_BYTES);
    for (index, request) in all.iter().enumerate() {
        let is_linear = index >= bounded.len() || large[index][2] > 5 * small[index][2];
        if !is_within(index, if is_linear { 15 } else { 2 }) {
            wrong.push(format!("{request}: {:?} grew to {:?}", small[index], large[index]));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    let copy = all.iter().position(|request| request == "COPY set new").unwrap();
    assert!((0..2).all(|at| large[copy][at] > 2 * small[copy][at] + SLACK_BYTES), "linear growth is noticed");
}

#[test]
fn costs_on_lsm_grow_as_stated() {
    assert_costs(EngineKind::Lsm);
}

#[test]
fn costs_on_btree_grow_as_stated() {
    assert_costs(EngineKind::BTree);
}

#[test]
fn every_command_on_a_value_is_measured() {
    let (linear, all) = (requests(LINEAR), [requests(BOUNDED), requests(LINEAR)].concat());
    let is_measured = |name| UNMEASURED.contains(&name) || all.iter().any(|it| it.split(' ').next() == Some(name));
    let on_values = table::all().filter(|spec| {
        let has_keys = !spec.keys.is_empty() && !spec.flags.has(crate::command::Flags::SCRIPT);
        has_keys && !matches!(spec.handler, Handler::Server(_))
    });
    let missing: Vec<&str> = on_values.map(|spec| spec.name).filter(|&name| !is_measured(name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
    let understated: Vec<&String> = linear.iter().filter(|request| !is_stated_as_linear(request)).collect();
    assert!(understated.is_empty(), "{understated:?}");
}
