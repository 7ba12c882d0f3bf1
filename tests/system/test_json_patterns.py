"""A JSON filter pays only for the repetitions that can be active."""

import json

import pytest
from harness import ReplyError


def matches(node, texts, pattern):
    node.call("JSON.SET", "texts", "$", json.dumps(texts))
    return node.call("JSON.DEL", "texts", f'$[?(@ =~ "{pattern}")]')


def test_bounded_repetitions(server):
    node = server()
    codes = [f"shelf.{number}/part{number}.box" for number in range(10_000)]
    for pattern in ("^[a-z0-9.]{1,64}/[a-z0-9.]{1,255}$", ".{1,255}box"):
        assert matches(node, codes, pattern) == len(codes)
    for pattern in ("a[a-z]{1,999}!", "A(?i:[a-z]){1,999}!", "^a*[a-z]{1,999}!"):
        with pytest.raises(ReplyError, match="steps"):
            matches(node, ["aA" * 50_000], pattern)
