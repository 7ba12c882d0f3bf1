"""The links in all Markdown files lead somewhere, and the README's examples work."""

import os
import re
import shlex
import subprocess
from collections import Counter
from functools import cache
from pathlib import Path
from urllib.parse import unquote

import pytest
from harness import HOST, ROOT, free_port, kvorum_binary, leader_ports, wait_until

FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"(`+).+?\1", re.DOTALL)
# Inline links and images, definitions of reference links, and HTML attributes.
LINK = re.compile(r"\]\(<?([^\s)>]+)|^ *\[[^]^]+\]: +(\S+)|\b(?:href|src)=\"([^\"]+)", re.MULTILINE)
NOT_SOURCE = {".git", "target", "node_modules", "kvorum-data"}


def pages():
    for folder, folders, files in os.walk(ROOT):
        folders[:] = sorted(set(folders) - NOT_SOURCE)
        yield from (Path(folder, name) for name in sorted(files) if name.endswith(".md"))


@cache
def anchors(page):
    """The anchors that GitHub gives to a page's headings."""
    found, seen = set(), Counter()
    for heading in re.findall(r"^#{1,6} +(.*?) *$", FENCED.sub("", page.read_text()), re.MULTILINE):
        text = re.sub(r"\]\([^)]*\)", "", heading)
        slug = re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-")
        found.add(f"{slug}-{seen[slug]}" if seen[slug] else slug)
        seen[slug] += 1
    return found


def broken_links(page):
    prose = CODE_SPAN.sub("", FENCED.sub("", page.read_text()))
    for link in map("".join, LINK.findall(prose)):
        if re.match(r"[a-z]+:", link):
            continue
        path, _, anchor = unquote(link).partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and target.suffix == ".md" and anchor not in anchors(target)):
            yield link


def test_links_lead_somewhere():
    assert ROOT / "README.md" in pages()
    broken = [f"{page.relative_to(ROOT)}: {link}" for page in pages() for link in broken_links(page)]
    assert not broken, "\n".join(broken)


def test_broken_links_are_found(tmp_path):
    (tmp_path / "other.md").write_text("# The `WAIT` command\n## Twice\n## Twice\n```sh\n# comment\n```\n")
    page = tmp_path / "page.md"
    page.write_text(
        "# Top\n[a](#top) [b](other.md#the-wait-command) [c](other.md#twice-1) [d](https://example.org) `[e](code)`\n"
        "[f](#bottom) [`g`](other.md#comment) ![h](missing.svg)\n\n[i]: missing.md\n"
    )
    assert list(broken_links(page)) == ["#bottom", "other.md#comment", "missing.svg", "missing.md"]


class Reader:
    """Follows the README's examples, with a free port in place of each port that they name or imply."""

    def __init__(self, server, directory):
        self.server, self.directory = server, directory
        self.ports, self.nodes, self.values = {}, {}, {}
        self.environment = {"PATH": os.environ["PATH"]}

    def follow(self, line):
        match shlex.split(line, comments=True):
            case []:
                pass
            case ["make", target]:
                self.make(target)
            case ["make", "run-cluster", shards] if shards.startswith("SHARDS="):
                self.restart_with_shards(shards.removeprefix("SHARDS="))
            case ["kill", "-9", "$(cat", file]:
                self.nodes[Path(file).stem].kill()
            case ["redis-benchmark", "-p", port, *options]:
                output = self.run("redis-benchmark", "-h", HOST, "-p", str(self.ports[port]), *options, "-n", "500")
                assert output.count("requests per second") == 2, output
            case ["redis-cli", "-p", port, *command]:
                self.redis_cli(port, command)
            case ["redis-cli", *command]:
                self.redis_cli("6379", command)
            case _:
                pytest.fail(f"this test cannot run the README's `{line}`")

    def make(self, target):
        """Runs no make. Starts the servers that the target would start, from the same configuration files."""
        assert re.search(rf"^{re.escape(target)}:", (ROOT / "Makefile").read_text(), re.MULTILINE), f"no `make {target}`"
        if target == "run":
            self.start_configured(ROOT / "configs/standalone.toml")
        elif target == "run-cluster":
            nodes = [self.start_configured(file) for file in sorted(ROOT.glob("configs/cluster/node-*.toml"))]
            self.run(kvorum_binary(), "cluster", "create", "--nodes", ",".join(node.address for node in nodes))

    def restart_with_shards(self, count):
        first = self.nodes["node-1"].start()
        wait_until("the killed node is back", lambda: leader_ports(first))
        self.run(kvorum_binary(), "cluster", "shards", count, "--node", first.address)
        # redis-benchmark gives up if a node becomes a leader during its run.
        wait_until("every node leads", lambda: len({entry[2][1] for entry in first.call("CLUSTER", "SLOTS")}) == int(count))

    def start_configured(self, file):
        port = re.search(r"^port = (\d+)", file.read_text(), re.MULTILINE)[1]
        node = self.server({"config": file, "cluster-port": free_port()}, directory=self.directory / file.stem)
        self.ports[port], self.nodes[file.stem] = node.port, node
        return node

    def redis_cli(self, port, command):
        assert not command[0].startswith("-"), "an option could name another server"
        reply = self.run("redis-cli", "-e", "-h", HOST, "-p", str(self.ports[port]), *command).strip()
        match command:
            case ["SET", key, value]:
                assert reply == "OK"
                self.values[key] = value
            case ["GET", key]:
                assert reply == self.values[key]

    def run(self, *command):
        options = {"cwd": self.directory, "env": self.environment, "stdin": subprocess.DEVNULL, "timeout": 120}
        done = subprocess.run(command, capture_output=True, text=True, **options)
        assert done.returncode == 0, f"{shlex.join(command)}\n{done.stdout}{done.stderr}"
        return done.stdout


def test_readme_examples_work(server, tmp_path):
    reader = Reader(server, tmp_path)
    for language, block in FENCED.findall((ROOT / "README.md").read_text()):
        if language in ("", "sh", "bash", "shell", "console"):
            for line in block.splitlines():
                reader.follow(line)
    assert reader.values, "no example was found"
