"""The tolerated differences from Kvrocks.

A rule turns Kvrocks's outcome into the one that Redis documents, or returns None if it does not apply. The rules are
applied in order, and the result must equal kvorum's outcome exactly. A rule's docstring is its reason, and begins with
the page of Redis's documentation, or with "Undocumented" if only Redis 8.8's behaviour supports it.
"""

import json
import re
from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import reduce
from operator import add, getitem, mul
from typing import NamedTuple

from comparison import ADDITIONS, ERROR, Outcome, as_list, same
from generator import JSON_COMMANDS, MALFORMED, NUMBER, STRING, locations, text


class Rule(NamedTuple):
    name: str
    commands: tuple
    apply: Callable
    # Whether it changes only the form, so that Kvrocks still vouches for the result.
    is_cosmetic: bool

    def covers(self, command):
        return any(fnmatchcase(command, pattern) for pattern in self.commands)


RULES = []
ARITHMETIC = ("JSON.NUMINCRBY", "JSON.NUMMULTBY")
UPDATES = (*ARITHMETIC, "JSON.*APPEND", "JSON.ARRINSERT", "JSON.ARRPOP", "JSON.ARRTRIM", "JSON.TOGGLE")
TYPED = (*UPDATES, "JSON.*LEN", "JSON.ARRINDEX", "JSON.OBJKEYS")
SETTERS = ("JSON.SET", "JSON.MSET", "JSON.MERGE")
PER_MATCH = (*TYPED, "JSON.GET", "JSON.TYPE", "JSON.RESP", "JSON.DEBUG")


def rule(*commands, cosmetic=False):
    return lambda apply: RULES.append(Rule(apply.__name__, commands, apply, cosmetic))


def refused(case, reply=ERROR):
    return Outcome(reply, case.before)


def is_dynamic(path):
    return re.search(r"[*?:,]|\.\.", path)


def whole_as_integers(value):
    return json.loads(text(value), parse_float=lambda word: int(it) if (it := float(word)).is_integer() else it)


def is_valid(argument):
    return argument not in MALFORMED


def parent_and_step(document, path):
    """Splits a static path. The parent is None if it does not exist."""
    found = re.findall(r"""\.(\w+)|\[["'](.+?)["']\]|\[(-?\d+)\]""", path)
    *steps, last = (int(index) if index else name or quoted for name, quoted, index in found)
    try:
        return reduce(getitem, steps, document), last
    except (LookupError, TypeError):
        return None, last


def writes_without_match(case):
    return case.key in case.before and not case.matches and is_valid(case.arguments[1])


@rule(*TYPED, "JSON.CLEAR")
def missing_key(case, theirs):
    """JSON.STRAPPEND, JSON.OBJKEYS: an error "if key does not exist", except for lengths and names by a legacy path."""
    is_nil = case.is_legacy and case.name.endswith(("LEN", "KEYS"))
    if case.key not in (*case.before, STRING) and theirs.reply in (None, ERROR):
        return replace(theirs, reply=None if is_nil else ERROR)


@rule("JSON.DEBUG")
def size_of_missing_key(case, theirs):
    """JSON.DEBUG MEMORY: the reply to a legacy path is an integer. Kvrocks was sent a JSONPath."""
    if case.is_legacy and case.key not in case.before and theirs.reply == []:
        return replace(theirs, reply=0)


@rule("JSON.MERGE")
def malformed_patch(case, theirs):
    """JSON.MERGE: an error "if the operation fails to set the new values". Kvrocks replies with nil."""
    if not is_valid(case.arguments[1]) and theirs.reply is None:
        return replace(theirs, reply=ERROR)


@rule("JSON.MERGE")
def null_patch(case, theirs):
    """JSON.MERGE: by RFC 7396, a patch that is not an object replaces its target. Kvrocks deletes it for null."""
    if case.matches and case.arguments[1] == "null":
        case.kvrocks.call("JSON.SET", "scratch", "$", text(case.before[case.key]))
        case.kvrocks.call("JSON.SET", "scratch", case.path, "null")
        return replace(theirs, values=case.before | {case.key: json.loads(case.kvrocks.call("JSON.GET", "scratch"))})


@rule(*SETTERS)
def dynamic_path_without_match(case, _theirs):
    """JSON.SET: an error "if a dynamic path expression has no matching locations"."""
    if writes_without_match(case) and is_dynamic(case.path):
        return refused(case)


@rule(*SETTERS)
def index_out_of_bounds(case, _theirs):
    """JSON.SET: an error "if the path refers to an array index outside the array bounds". Kvrocks replies OK."""
    if writes_without_match(case) and case.path.endswith("[99]"):
        return refused(case)


@rule(*SETTERS)
def new_member(case, _theirs):
    """JSON.SET: a member is created if its parent "exists and is an object"; otherwise the reply is nil.

    Kvrocks creates missing parents too, but nothing after a negative index.
    """
    if not writes_without_match(case) or is_dynamic(case.path) or case.path.endswith("[99]"):
        return None
    values = deepcopy(case.before)
    parent, name = parent_and_step(values[case.key], case.path)
    if isinstance(parent, dict):
        parent[name] = json.loads(case.arguments[1])
    elif case.name != "JSON.MSET":
        return refused(case, None)
    if case.name == "JSON.MSET":
        values[case.arguments[2]] = json.loads(case.arguments[4])
    return Outcome("OK", dict(sorted(values.items())))


@rule(*UPDATES, cosmetic=True)
def order_of_updates(case, theirs):
    """JSON.NUMINCRBY, examples: replies are in the order of the matches. Kvrocks writes from the last location back."""
    if len(case.matches) < 2 or ERROR in (case.ours.reply, theirs.reply):
        return None
    is_text = case.name in ARITHMETIC
    ours, results = (json.loads(each) if is_text else each for each in (case.ours.reply, theirs.reply))
    # Only a descent or a union of names finds its matches in another order than that of their locations.
    is_shuffled = re.search(r'\.\.|","', case.path) and Counter(ours) == Counter(results)
    results = ours if is_shuffled else results[::-1]
    return replace(theirs, reply=text(results).encode() if is_text else results)


@rule(*ARITHMETIC, cosmetic=True)
def whole_floats(case, theirs):
    """Undocumented: if an operand is a float, so is Redis's result. Kvrocks turns 3.0 into 3, and -0.0 into 0."""
    if isinstance(theirs.reply, bytes) and same(*map(whole_as_integers, (case.ours.values, theirs.values))):
        operand, operation = json.loads(case.arguments[1]), add if case.name == "JSON.NUMINCRBY" else mul
        results = [operation(match, operand) if type(match) in NUMBER else None for match in case.matches]
        if float in map(type, results) and results == json.loads(theirs.reply):
            return Outcome(text(results).encode(), case.ours.values)


@rule("JSON.RESP", cosmetic=True)
def whole_floats_in_resp(_case, theirs):
    """Undocumented: JSON.RESP formats floats like Redis's other doubles, so 2.0 is "2"."""

    def shortened(reply):
        if isinstance(reply, list):
            return list(map(shortened, reply))
        return reply.removesuffix(b".0") if isinstance(reply, bytes) else reply

    return replace(theirs, reply=shortened(theirs.reply))


@rule("JSON.ARRINDEX")
def float_is_not_integer(case, theirs):
    """JSON.TYPE: `integer` and `number` are different types. Kvrocks finds 1.0 when it looks for 1."""
    ours, sought = as_list(case.ours.reply), json.loads(case.arguments[1])

    def corrected(array, our, their):
        is_confused = their not in (None, -1) and not same(array[their], sought)
        return our if is_confused and (our == -1 or our > their and same(array[our], sought)) else their

    if isinstance(theirs.reply, list) and len(ours) == len(theirs.reply):
        return replace(theirs, reply=list(map(corrected, case.matches, ours, theirs.reply)))


@rule("JSON.DEL", "JSON.FORGET")
def emptied_root(case, theirs):
    """JSON.DEL: if it "leaves the root object or array empty, the key is also deleted"."""
    if case.matches and theirs.values.get(case.key) in ([], {}):
        return replace(theirs, values={key: value for key, value in theirs.values.items() if key != case.key})


@rule("JSON.DEL", "JSON.FORGET", "JSON.CLEAR")
def nested_matches(case, theirs):
    """Undocumented: Redis does not count a match that is removed with the match around it. Kvrocks does."""
    if ".." in case.path and ERROR not in (case.ours.reply, theirs.reply):
        inner = [value for match in case.matches for steps, value in locations(match) if steps]
        if 0 < theirs.reply - case.ours.reply <= sum(match in inner for match in case.matches):
            return replace(theirs, reply=case.ours.reply)


@rule("JSON.ARRINSERT")
def insertion_out_of_range(case, theirs):
    """JSON.ARRINSERT: "The index must be in the array's range". Kvrocks skips the array, and replies with nil."""
    if any(isinstance(match, list) and abs(case.arguments[1]) > len(match) for match in case.matches):
        return refused(case)


@rule("JSON.GET", cosmetic=True)
def order_of_paths(case, theirs):
    """JSON.GET: several paths give an object, in no stated order. Kvrocks sorts it."""
    if len(case.arguments) == 2 and isinstance(case.ours.reply, bytes):
        if text(json.loads(case.ours.reply)).encode() == theirs.reply:
            return replace(theirs, reply=case.ours.reply)


@rule(*PER_MATCH)
def legacy_path_without_match(case, theirs):
    """JSON.STRLEN: a legacy path without a match is an error. JSON.OBJLEN, JSON.OBJKEYS and JSON.TYPE: it is nil."""
    if case.is_legacy and case.key in case.before and not case.matches:
        return replace(theirs, reply=None if case.name in ("JSON.OBJLEN", "JSON.OBJKEYS", "JSON.TYPE") else ERROR)


@rule(*TYPED)
def legacy_path_of_wrong_type(case, theirs):
    """JSON.STRLEN, JSON.STRAPPEND, JSON.OBJLEN: with a legacy path, a match of another type is an error."""
    if case.is_legacy and case.matches and type(case.matches[0]) not in JSON_COMMANDS[case.name][0]:
        return replace(theirs, reply=ERROR)


@rule(*PER_MATCH, "JSON.MGET", cosmetic=True)
def legacy_path_gives_one_value(case, theirs):
    """JSON.GET: "a legacy path returns a single value". Kvrocks was sent a JSONPath, and returns an array."""
    if not case.is_legacy or theirs.reply in (ERROR, None, [], 0):
        return None
    if case.name == "JSON.MGET":
        return replace(theirs, reply=[each and each[1:-1] or None for each in theirs.reply])
    return replace(theirs, reply=theirs.reply[0] if isinstance(theirs.reply, list) else theirs.reply[1:-1])


@rule("JSON.TOGGLE", cosmetic=True)
def legacy_toggle(case, theirs):
    """Undocumented: with a legacy path, Redis replies with the new value as JSON, which redis-py relies on."""
    if case.is_legacy and theirs.reply in (0, 1):
        return replace(theirs, reply=text(bool(theirs.reply)).encode())


@rule("JSON.DEBUG", cosmetic=True)
def document_size(case, theirs):
    """JSON.DEBUG MEMORY: "the value size in bytes" depends on the layout. There must be one for each match."""

    def shape(reply):
        return list(map(shape, reply)) if isinstance(reply, list) else reply > 0 if isinstance(reply, int) else reply

    if shape(case.ours.reply) == shape(theirs.reply):
        return replace(theirs, reply=case.ours.reply)


@rule(*SETTERS, "JSON.DEL", "JSON.FORGET", cosmetic=True)
def order_of_members(case, theirs):
    """JSON.OBJKEYS: an object is "an unordered set of key-value pairs". Kvrocks sorts it."""
    if text(theirs.values) == text(case.ours.values):
        return replace(theirs, values=case.ours.values)


@rule("BF.INFO", cosmetic=True)
def one_property(case, theirs):
    """BF.INFO: one property is "a singleton array reply". Kvrocks returns the bare value."""
    if case.arguments and theirs.reply != ERROR:
        return replace(theirs, reply=[theirs.reply])


@rule("BF.INFO", cosmetic=True)
def filter_size(case, theirs):
    """BF.INFO: the size is the "number of bytes allocated", which depends on the layout."""
    if case.arguments in ([], ["SIZE"]) and ERROR not in (case.ours.reply, theirs.reply):
        at = 0 if case.arguments else 3
        if case.ours.reply[at] > 0:
            return replace(theirs, reply=[*theirs.reply[:at], case.ours.reply[at], *theirs.reply[at + 1 :]])


@rule("BF.MADD", "BF.INSERT")
def full_filter(_case, theirs):
    """Undocumented: Redis stops at the first item that a full filter refuses. Kvrocks goes on."""
    if isinstance(theirs.reply, list) and ERROR in theirs.reply:
        return replace(theirs, reply=theirs.reply[: theirs.reply.index(ERROR) + 1])


@rule("BF.EXISTS", "BF.MEXISTS")
def lookup_in_another_type(case, theirs):
    """BF.EXISTS: 0 also means that the key "contains a value of the wrong type". Kvrocks replies with an error."""
    if case.key == STRING:
        return replace(theirs, reply=0 if case.name == "BF.EXISTS" else [0] * len(case.items))


@rule(*ADDITIONS, "BF.EXISTS", "BF.MEXISTS")
def false_positive(case, theirs):
    """BF.EXISTS: 1 means that an item was "probably" added. Each hash function has its own false positives.

    The first difference must be about an item that was never added. The test also limits how often this happens.
    """
    present = 0 if case.name in ADDITIONS else 1
    replies = zip(case.items, as_list(case.ours.reply), as_list(theirs.reply), strict=False)
    for at, (item, our, their) in enumerate(replies):
        if our != their:
            is_new = item not in (*case.added, *case.items[:at])
            return case.ours if is_new and present in (our, their) and case.key in theirs.values else None
