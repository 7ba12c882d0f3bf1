"""Random requests, made from what COMMAND DOCS says of each command."""

import hashlib
import random

from harness import HOST

TYPES = ("string", "bitmap", "hyperloglog", "hash", "list", "set", "sorted-set", "geo", "stream")
# Keys with these prefixes are in that engine, all others in the default one.
PREFIXES = ("",) * 12 + ("hash.", "lsm.", "btree.")
SMALL = (0, 1, 1, 2, 2, 3, 5, 10, -1, -2, 100, 1000)
EXTREME = tuple(sign * (2**bits + by) for bits in (15, 31, 32, 53, 62, 63, 64) for by in (-1, 0) for sign in (1, -1))
FLOATS = (0.5, -0.5, 13.36, 85.05112878, 180, -180, "1e308", "1e-320", "1e4932", "inf", "-inf", "nan", "-0", "(1", "0x1p3")
IDS = ("0", "1-1", "2", "3-0", "5-*", "-", "+", "$", ">", "(1-0", f"{2**64 - 1}-{2**64 - 1}")
# None of them names a setting, a user, a file or a host.
TEXTS = ("", "*", "#", "[a", "(b", "*->a", "string*", "[^a-", "{}", "\r\n", b"\x00\xff", "x" * 70, "y" * 3000, "HYLL")
LIBRARY = """#!lua name=a
local function call(keys, args) return redis.pcall(unpack(args)) end
redis.register_function('call', call)
redis.register_function{function_name = 'call_ro', callback = call, flags = {'no-writes'}}
redis.register_function{function_name = 'a', callback = function(...) return {...} end, flags = {'no-writes'}}"""
CALL = "redis.setresp(2 + #KEYS % 2) return redis.pcall(unpack(ARGV))"
SCRIPTS = (
    CALL,
    "return {KEYS, ARGV}",
    "return redis.call('GET', KEYS[1])",
    *(
        f"return {{{function}(unpack(ARGV))}}"
        for function in """cjson.decode cjson.encode cmsgpack.pack cmsgpack.unpack struct.pack struct.unpack bit.tohex
        string.rep string.format string.gsub string.find redis.sha1hex redis.error_reply redis.acl_check_cmd""".split()
    ),
)
SHAS = tuple(hashlib.sha1(script.encode()).hexdigest() for script in SCRIPTS)
# The beginnings of requests that execute their arguments as a command.
CALLERS = (("EVAL", CALL), ("EVALSHA", SHAS[0]), ("FCALL", "call")) * 2 + (("EVAL_RO", CALL), ("FCALL_RO", "call_ro"))
BY_NAME = {
    ("group", "field", "member", "consumer", "function", "library-name", "username"): ("a", "a", "b"),
    ("id", "lastid", "last-id", "start", "end"): (0, 1, 2, 3, 20, ">") * 3 + IDS,
    ("min", "max"): ("-", "+", "[a", "(b", 0, 1),
    ("subcommand",): ("GETREG", "DECODE", "ENCODING", "TODENSE"),
    ("encoding",): ("u1", "u8", "u63", "i5", "i64"),
    ("rule",): ("on", "+@all", "-get", "~*", "%R~a", "&*", ">a", "(+get ~a)", "(", "+client|id", "reset"),
    ("script",): SCRIPTS,
    ("sha1",): SHAS,
    ("function-code",): (LIBRARY,),
}  # fmt: skip
# The first two arguments of these are a host and a port.
CONNECTING = ("migrate", "replicaof", "slaveof")


def text(value) -> str:
    """A simple or a bulk string of a reply."""
    return value.decode() if isinstance(value, bytes) else value


def names_an_address(arguments) -> bool:
    """Whether any of these documented arguments is a host."""
    return any(it[b"name"] in (b"host", b"ip") or names_an_address(it.get(b"arguments", [])) for it in arguments)


class Requests:
    """A seeded source of requests. Every address in them is `closed_port` of the loopback interface."""

    def __init__(self, seed, closed_port: int):
        self.chance, self.closed_port = random.Random(seed), closed_port
        # Replies of DUMP.
        self.payloads = [b""]
        # A reply of FUNCTION DUMP.
        self.libraries = b""

    def key(self, group: str = "") -> str:
        """A key, most often one that was given the type of a group of commands."""
        kind = group if group in TYPES and self.chance.random() < 0.8 else self.chance.choice(TYPES)
        return f"{self.chance.choice(PREFIXES)}{kind}{self.chance.randrange(2)}"

    def anything(self):
        """A value of any type."""
        return self.chance.choice(self.chance.choice((SMALL, EXTREME, FLOATS, IDS, TEXTS, [self.key()])))

    def fill(self, kind: str) -> list:
        """Commands that give a key a small or a large value of a type."""
        key = self.key(kind)
        names = self.chance.choice((["a", "b"], [])) + list(range(self.chance.choice((1, 4, 4, 140))))
        numbered = list(enumerate(names))
        commands = {
            "string": [("SET", key, self.anything())],
            "bitmap": [("SETBIT", key, len(names) * 9, 1)],
            "hyperloglog": [("PFADD", key, *names)],
            "hash": [("HSET", key, *(part for number, name in numbered for part in (name, number)))],
            "list": [("RPUSH", key, *names)],
            "set": [("SADD", key, *names)],
            "sorted-set": [("ZADD", key, *(part for pair in numbered for part in pair))],
            "geo": [("GEOADD", key, *(part for number, name in numbered for part in (number, number / 2, name)))],
            "stream": [
                *(("XADD", key, number + 1, name, 1) for number, name in numbered[:12]),
                ("XGROUP", "CREATE", key, "a", 0),
                ("XREADGROUP", "GROUP", "a", "a", "COUNT", 3, "STREAMS", key, ">"),
            ],
        }
        return [("DEL", key), *commands[kind], ("DUMP", key)]

    def value(self, name: str, kind: str, group: str, repeats: int):
        """A value for an argument, most often of its documented type."""
        chance = self.chance
        if name in ("host", "ip", "port"):
            return self.closed_port if name == "port" else HOST
        if chance.random() < 0.05:
            return self.anything()
        if kind == "key":
            return self.key(group)
        if kind == "integer" and name.startswith("num"):
            return repeats
        if kind in ("integer", "unix-time", "double"):
            return chance.choice(SMALL if chance.random() < 0.75 else FLOATS if kind == "double" else EXTREME)
        if name == "serialized-value":
            return chance.choice(self.payloads)
        usual = next((values for names, values in BY_NAME.items() if name in names), SMALL)
        return chance.choice(usual) if chance.random() < 0.75 else self.anything()

    def words(self, arguments, group: str, repeats: int):
        """Yields words for documented arguments."""
        for argument in arguments:
            kind, flags = text(argument[b"type"]), [text(flag) for flag in argument.get(b"flags", [])]
            if "optional" in flags and self.chance.random() < 0.55:
                continue
            for repeat in range(repeats if "multiple" in flags else 1):
                if b"token" in argument and (repeat == 0 or "multiple_token" in flags):
                    yield argument[b"token"]
                if kind == "oneof":
                    yield from self.words([self.chance.choice(argument[b"arguments"])], group, repeats)
                elif kind == "block":
                    yield from self.words(argument[b"arguments"], group, repeats)
                elif kind != "pure-token":
                    yield self.value(text(argument[b"name"]).lower(), kind, group, repeats)

    def request(self, name: str, documentation: dict) -> list:
        """A request for a command such as `get` or `client|list`. One of five breaks its syntax."""
        chance, arguments = self.chance, documentation.get(b"arguments", [])
        words = list(self.words(arguments, text(documentation[b"group"]), chance.choice((1, 1, 2, 3, 4))))
        # A word that slips into the place of a host would be looked up.
        while chance.random() < 0.2 and (name in CONNECTING or not names_an_address(arguments)):
            at = chance.randrange(len(words) + 1)
            replacement = chance.choice(([], [self.anything()], chance.sample(words, min(1, len(words)))))
            words[at : at + chance.choice((0, 1, 9))] = replacement
        if name in CONNECTING:
            words[:2] = HOST, self.closed_port
        if name in ("keyrange", "keycount") and chance.random() < 0.7:
            words[:2] = "[btree.", f"(btree.{chance.choice(TYPES)}"
        if name == "function|restore" and chance.random() < 0.7:
            words[:1] = [self.libraries]
        if name == "client|pause":
            words[:1] = [1]
        return [*name.split("|"), *words]
