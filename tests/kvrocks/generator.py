"""Seeded random JSON and Bloom filter requests. Most paths match a value of the type that the command needs."""

import json
import random
from typing import NamedTuple

DOCUMENTS, FILTERS, STRING = ("d1", "d2", "d3"), ("f1", "f2", "f3"), "string"
NAMES = ("a", "b", "c", "d", "long name", "é")
STRINGS = ("", "a", "b", "abc", 'q"\\', "line\n", "größe", "😀")
NUMBER = (int, float)
MALFORMED = ("{", "[1,", "nul", '"a', "{a:1}")


class Request(NamedTuple):
    """A command. Kvrocks has no legacy paths, and gets the equivalent `path` instead of `legacy_path`."""

    words: tuple
    path: str | None = None
    # Empty if the path is left out.
    legacy_path: str | None = None

    @property
    def ours(self):
        if self.legacy_path is None:
            return self.words
        words = (self.legacy_path if word == self.path else word for word in self.words)
        return tuple(word for word in words if word != "")


def text(value):
    """Members are sorted as in Kvrocks, so that both servers find a wildcard's matches in the same order."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


def locations(value, steps=()):
    """Each value in a document, with the (parent, name or index) pairs that lead to it."""
    yield steps, value
    if isinstance(value, dict | list):
        for step in value if isinstance(value, dict) else range(len(value)):
            yield from locations(value[step], (*steps, (value, step)))


class Generator(random.Random):
    def one_of(self, *choices):
        return self.choice(choices)

    def chance(self, probability):
        return self.random() < probability

    def several(self, make, most=3):
        return [make() for _ in range(self.randint(1, most))]

    def index(self):
        return self.randint(-4, 5)

    def number(self):
        return self.one_of(self.index(), self.index(), self.randint(-9999, 9999), self.randint(-20, 20) / 4)

    def value(self, depth=2):
        if depth == 0 or self.chance(0.6 / depth):
            return self.one_of(None, True, False, self.number(), self.number(), *self.sample(STRINGS, 2))
        if self.chance(0.5):
            return [self.value(depth - 1) for _ in range(self.randrange(6))]
        return {name: self.value(depth - 1) for name in self.sample(NAMES, self.randrange(5))}

    def argument(self):
        return self.choice(MALFORMED) if self.chance(0.01) else text(self.value(self.randrange(3)))

    def static_step(self, parent, step, from_end):
        if isinstance(step, int):
            return f"[{step - len(parent) if from_end and self.chance(0.3) else step}]"
        return f".{step}" if step in "abcd" and self.chance(0.7) else self.one_of(f'["{step}"]', f"['{step}']")

    def condition(self, near):
        operand = "@"
        if isinstance(near, dict):
            name = self.choice([name for name in near if name in "abcd"] or "a")
            operand, near = f"@.{name}", near.get(name)
        if isinstance(near, bool):
            return f"{operand}=={text(near)}"
        literal = self.one_of("a", "abc", "b") if isinstance(near, str) else self.index()
        # Redis's documentation does not say what != makes of a missing member.
        operators = ["==", "<", "<=", ">", ">="] + ["!="] * (operand == "@")
        return f"{operand}{self.choice(operators)}{text(literal)}"

    def dynamic_step(self, parent, step):
        condition = self.one_of(" && ", " || ").join(self.several(lambda: self.condition(parent[step]), 2))
        if isinstance(step, int):
            bounds = f"{self.one_of('', step, self.index())}:{self.one_of('', self.index())}{self.one_of('', ':2')}"
            return self.one_of("[*]", f"[{bounds}]", f"[{step},{step + self.randint(1, 2)}]", f"[?({condition})]")
        other = self.choice([name for name in NAMES if name != step])
        descent = f"..{step if step in 'abcd' else 'a'}"
        return self.one_of(".*", "[*]", f'["{step}","{other}"]', descent, f"[?({condition})]")

    def path(self, document, types=(), dynamic=0.35, from_end=True):
        """A JSONPath, and the value that it was aimed at."""
        found = list(locations(document))
        fitting = [each for each in found if type(each[1]) in types]
        steps, value = self.choice(fitting if fitting and self.chance(0.9) else found)
        path = "$"
        for step in steps:
            # A second descent would match some values twice.
            is_dynamic = self.chance(dynamic) and ".." not in path
            # In another array, a negative index could be out of range. Redis does not document the result.
            from_end &= not is_dynamic
            path += self.dynamic_step(*step) if is_dynamic else self.static_step(*step, from_end)
        return path + (self.one_of(".a", ".new", ".no.such", "[99]") if self.chance(0.1) else ""), value

    def json_request(self, documents):
        key = STRING if self.chance(0.01) else self.choice(DOCUMENTS)
        document = documents.get(key)
        if self.chance(0.05 if len(text(document)) > 20 else 0.6):
            return Request(("JSON.SET", key, "$", text(self.value(3))), "$")
        name = self.choice(list(JSON_COMMANDS))
        types, arguments = JSON_COMMANDS[name]
        is_legacy = name != "JSON.MSET" and self.chance(0.2)
        path, target = self.path(document, types, 0 if is_legacy else 0.35, from_end=name != "JSON.MGET")
        words = [name, key, path, *arguments(self, target)]
        if name == "JSON.DEBUG":
            words.insert(1, "MEMORY")
        elif name == "JSON.MGET":
            words[2:2] = self.sample(DOCUMENTS, self.randrange(3))
        elif name == "JSON.MSET":
            words += [self.choice([other for other in DOCUMENTS if other != key]), "$", text(self.value(3))]
        elif name == "JSON.GET" and not is_legacy and self.chance(0.3):
            words.append(self.path(document)[0])
        elif name == "JSON.GET" and not is_legacy and self.chance(0.2):
            words[2:2] = ["INDENT", "  ", "NEWLINE", "\n", "SPACE", " "]
        is_optional = name == "JSON.STRAPPEND" or words[-1] == path and name not in ("JSON.MGET", "JSON.TOGGLE")
        root = "" if is_optional and self.chance(0.5) else "."
        legacy_path = self.one_of(path[1:], path[1:].removeprefix(".")) or root
        return Request(tuple(words), path, legacy_path if is_legacy else None)

    def bloom_request(self, existing):
        key = STRING if self.chance(0.02) else self.choice(FILTERS)
        items = self.several(lambda: self.one_of("", "\0é", *(f"item{self.randrange(80)}" for _ in range(9))), 6)
        # False positives are rare at this rate. They are common only in the filters that BF.ADD creates.
        rate = self.one_of("0", "1", "-1", "x") if self.chance(0.05) else "0.000000001"
        capacity = self.one_of(0, -1, "x") if self.chance(0.05) else self.randint(2, 20)
        scaling = self.one_of([], ["NONSCALING"], ["EXPANSION", self.randint(1, 4)])
        creating = [
            ("BF.RESERVE", key, rate, capacity, *scaling),
            ("BF.INSERT", key, "CAPACITY", capacity, "ERROR", rate, *scaling, "ITEMS", *items),
        ]
        others = [
            ("BF.INSERT", key, *self.one_of([], ["NOCREATE"]), "ITEMS", *items),
            ("BF.ADD", key, items[0]),
            ("BF.MADD", key, *items),
            ("BF.EXISTS", key, items[0]),
            ("BF.MEXISTS", key, *items),
            ("BF.CARD", key),
            ("BF.INFO", key, *self.one_of([], [self.one_of("CAPACITY", "SIZE", "FILTERS", "ITEMS", "EXPANSION")])),
        ]
        if key != STRING and self.chance(0.04):
            return Request(("DEL", key))
        return Request(self.choice(creating if key not in existing and self.chance(0.5) else creating + others))


def nothing(_generator, _target):
    return []


def sought(generator, target):
    value = generator.choice(target) if isinstance(target, list) and target else generator.value(0)
    return [text(value), *(generator.index() for _ in range(generator.randrange(3)))]


# The types that each command works on, and its arguments after the path.
JSON_COMMANDS = {
    "JSON.ARRAPPEND": ((list,), lambda it, _: it.several(it.argument)),
    "JSON.ARRINDEX": ((list,), sought),
    "JSON.ARRINSERT": ((list,), lambda it, _: [it.index() // 2, *it.several(it.argument)]),
    "JSON.ARRLEN": ((list,), nothing),
    "JSON.ARRPOP": ((list,), lambda it, _: it.one_of([], [it.index()])),
    "JSON.ARRTRIM": ((list,), lambda it, _: [it.index(), it.index()]),
    "JSON.CLEAR": ((), nothing),
    "JSON.DEBUG": ((), nothing),
    "JSON.DEL": ((), nothing),
    "JSON.FORGET": ((), nothing),
    "JSON.GET": ((), nothing),
    "JSON.MERGE": ((dict,), lambda it, _: [it.argument()]),
    "JSON.MGET": ((), nothing),
    "JSON.MSET": ((), lambda it, _: [it.argument()]),
    "JSON.NUMINCRBY": (NUMBER, lambda it, _: [text(it.number())]),
    "JSON.NUMMULTBY": (NUMBER, lambda it, _: [text(it.one_of(it.index(), 0.5, -1.5))]),
    "JSON.OBJKEYS": ((dict,), nothing),
    "JSON.OBJLEN": ((dict,), nothing),
    "JSON.RESP": ((), nothing),
    "JSON.SET": ((), lambda it, _: [it.argument()]),
    "JSON.STRAPPEND": ((str,), lambda it, _: [text(it.choice(STRINGS))]),
    "JSON.STRLEN": ((str,), nothing),
    "JSON.TOGGLE": ((bool,), nothing),
    "JSON.TYPE": ((), nothing),
}
