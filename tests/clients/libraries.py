"""The client libraries that tests run, at fixed versions, installed into the cache directory when missing."""

import json
import re
import subprocess
import venv
from pathlib import Path

from harness import alone, refuse_in_quick_suite

PYTHON_PACKAGES = {"redis": "8.1.0"}
EMBEDDING_PACKAGES = {"huggingface_hub": "2.8.0", "onnxruntime": "1.32.0", "redis": "8.1.0", "tokenizers": "1.0.1"}
GLIDE_PACKAGES = {"valkey-glide-sync": "2.6.0"}
NODE_PACKAGES = {"ioredis": "5.9.2", "redis": "5.12.1"}
PYTHON_PROGRAMS = {
    "celery": "5.7.0",
    "channels": "4.3.2",
    "channels-redis": "4.3.0",
    "django": "5.2.20",
    "dramatiq": "2.2.1",
    "kombu": "5.7.0",
    "limits": "5.8.0",
    "redis": "8.2.1",
    "rq": "3.1.0",
}
# arq accepts no redis-py after version 5.
ARQ_PACKAGES = {"arq": "0.28.0", "redis": "5.3.1"}
LANGCHAIN_PACKAGES = {"@langchain/core": "1.5.1", "@langchain/redis": "1.1.2", "redis": "4.7.1"}
# llama-index accepts no RedisVL that has hybrid queries.
LLAMA_INDEX_PACKAGES = {"llama-index-core": "0.14.26", "llama-index-vector-stores-redis": "0.9.0", "redisvl": "0.4.1"}
REDISVL_PACKAGES = {"redisvl": "0.30.0"}
NODE_PROGRAMS = {
    "@socket.io/redis-adapter": "8.3.0",
    "bull": "4.16.5",
    "bullmq": "6.9.0",
    "ioredis": "6.2.0",
    "socket.io": "4.8.4",
    "socket.io-client": "4.8.4",
}


def install_python(place: Path, packages: dict = PYTHON_PACKAGES, *flags) -> str:
    """A virtual environment with the Python packages; returns its interpreter."""
    wanted = " ".join(f"{name}=={version}" for name, version in packages.items())
    stamp, python = place / ".installed", str(place / "bin" / "python")
    refuse_in_quick_suite("client libraries")
    with alone("clients"):
        if not stamp.exists() or stamp.read_text() != wanted:
            venv.create(place, with_pip=True, clear=True)
            subprocess.run([python, "-m", "pip", "install", "--quiet", *flags, *wanted.split()], check=True)
            stamp.write_text(wanted)
    return python


def install_node(place: Path, packages: dict = NODE_PACKAGES) -> Path:
    """A folder with the Node packages; returns their node_modules."""
    wanted = json.dumps({"private": True, "dependencies": packages})
    stamp = place / ".installed"
    refuse_in_quick_suite("client libraries")
    with alone("clients"):
        if not stamp.exists() or stamp.read_text() != wanted:
            place.mkdir(parents=True, exist_ok=True)
            (place / "package.json").write_text(wanted)
            quiet = ["--no-package-lock", "--no-audit", "--no-fund", "--loglevel=error"]
            subprocess.run(["npm", "install", *quiet], cwd=place, check=True, stdout=subprocess.DEVNULL)
            stamp.write_text(wanted)
    return place / "node_modules"


def count(output: str) -> tuple:
    """How many tests passed and failed, from what unittest or node's runner printed at its end."""
    node = [re.search(rf"^(?:#|ℹ) {word} (\d+)$", output, re.M) for word in ("pass", "fail")]
    if all(node):
        return int(node[0].group(1)), int(node[1].group(1))
    ran = re.search(r"^Ran (\d+) tests?", output, re.M)
    bad = sum(int(number) for number in re.findall(r"(?:failures|errors)=(\d+)", output))
    return (int(ran.group(1)) - bad, bad) if ran else (0, 1)
