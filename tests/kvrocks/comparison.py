"""Sends each request to all servers, and compares the replies and the resulting values."""

import json
from collections import Counter, defaultdict
from dataclasses import dataclass

from generator import DOCUMENTS, FILTERS, STRING, Request, text
from harness import Client, ReplyError

# Redis documents when a command fails, but rarely with which words. The golden transcripts check those.
ERROR = "<error>"
ADDITIONS = ("BF.ADD", "BF.MADD", "BF.INSERT")


@dataclass
class Outcome:
    """A reply, and each key afterwards: a parsed document, or a filter's capacity, sub-filters and items."""

    reply: object
    values: dict


@dataclass
class Case:
    """What a rule may look at."""

    request: Request
    before: dict
    # What the path matched beforehand, according to Kvrocks.
    matches: list
    # The items that were added to the filter before.
    added: set
    ours: Outcome
    kvrocks: Client

    def __post_init__(self):
        self.name, self.key, *self.arguments = without_subcommand(self.request.words)
        self.path, self.is_legacy = self.request.path, self.request.legacy_path is not None

    @property
    def items(self):
        return self.arguments[self.arguments.index("ITEMS") + 1 :] if self.name == "BF.INSERT" else self.arguments


def as_list(reply):
    return reply if isinstance(reply, list) else [reply]


def without_subcommand(words):
    return words[:1] + words[2:] if words[0] == "JSON.DEBUG" else words


def same(one, other):
    """Unlike ==, tells 1 from 1.0 and True, and compares the order of members."""
    return repr(one) == repr(other)


def without_error_texts(reply):
    if isinstance(reply, list):
        return list(map(without_error_texts, reply))
    return ERROR if isinstance(reply, ReplyError) else reply


def has_result(reply):
    return any(map(has_result, reply)) if isinstance(reply, list) else reply not in (None, ERROR, b"[]", b"[null]", 0)


def execute(client, words):
    if words[0].startswith("JSON."):
        reply, *found = client.pipeline([words, *(("JSON.GET", key) for key in DOCUMENTS)])
        values = {key: json.loads(each) for key, each in zip(DOCUMENTS, found, strict=True) if each is not None}
    else:
        reply, *found = client.pipeline([words, *(("BF.INFO", key) for key in FILTERS)])
        pairs = zip(FILTERS, found, strict=True)
        values = {key: (each[1], each[5], each[7]) for key, each in pairs if isinstance(each, list)}
    return Outcome(without_error_texts(reply), values)


class Comparison:
    def __init__(self, engines, kvrocks, rules):
        self.engines, self.kvrocks, self.rules = engines, kvrocks, rules
        self.documents, self.filters, self.items = {}, {}, defaultdict(set)
        self.sent, self.identical, self.compared, self.tolerated = Counter(), Counter(), Counter(), Counter()
        self.failures, self.not_sent = [], 0
        self.tell_all("SET", STRING, "text")

    def tell_all(self, *words):
        for client in (*self.engines.values(), self.kvrocks):
            client.call(*words)

    def step(self, request):
        name, key = without_subcommand(request.words)[:2]
        before = self.documents if request.path else self.filters
        matches = json.loads(self.kvrocks.call("JSON.GET", key, request.path)) if key in self.documents else []
        if name == "JSON.ARRINDEX" and [] in matches:
            # Kvrocks 2.14 crashes when it searches an empty array.
            self.not_sent += 1
            return
        outcomes = {engine: execute(client, request.ours) for engine, client in self.engines.items()}
        theirs = execute(self.kvrocks, request.words)
        ours, *others = outcomes.values()
        case = Case(request, before, matches, self.items[key], ours, self.kvrocks)
        self.sent[name] += 1
        for outcome in others:
            assert same(ours, outcome), f"the engines differ after {request.ours} on {before}: {outcomes}"
        self.judge(case, theirs)
        (self.align_documents if request.path else self.align_filters)(case, theirs)

    def judge(self, case, theirs):
        expected, applied = theirs, []
        for rule in self.rules:
            if same(case.ours, expected):
                break
            if rule.covers(case.name) and (changed := rule.apply(case, expected)) and not same(changed, expected):
                expected = changed
                applied.append(rule)
        if not same(case.ours, expected):
            self.failures.append((case, theirs, expected, [rule.name for rule in applied]))
            return
        self.identical[case.name] += not applied
        self.compared[case.name] += has_result(theirs.reply) and all(rule.is_cosmetic for rule in applied)
        self.tolerated.update(rule.name for rule in applied)

    def align_documents(self, case, theirs):
        """Gives all servers the same documents again, so that one difference does not cause others."""
        self.documents = dict(case.ours.values)
        for key in DOCUMENTS:
            if key not in self.documents:
                if key in theirs.values:
                    self.tell_all("DEL", key)
            elif key not in theirs.values or not same(self.documents[key], theirs.values[key]):
                # Kvrocks cannot hold a negative zero.
                self.documents[key] = json.loads(text(self.documents[key]), parse_float=lambda word: float(word) + 0.0)
                self.tell_all("JSON.SET", key, "$", text(self.documents[key]))

    def align_filters(self, case, theirs):
        self.filters = dict(case.ours.values)
        if self.filters != theirs.values:
            self.tell_all("DEL", case.key)
            self.filters.pop(case.key, None)
        if case.key not in self.filters:
            self.items[case.key] = set()
        elif case.name in ADDITIONS and theirs.reply != ERROR:
            replies = zip(case.items, as_list(theirs.reply), strict=True)
            self.items[case.key] |= {item for item, reply in replies if reply == 1}
