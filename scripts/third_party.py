"""Collects the licenses of the libraries in kvorum's binary. Run as a program in the crate's directory, it prints them."""

import json
import re
import subprocess
from collections import defaultdict
from pathlib import Path

LICENSE_NAME = re.compile(r"(licen[cs]e|copying|copyright|notice)([-.].*)?", re.IGNORECASE)
# Crates that bundle a C library have its license some folders down.
LICENSE_PATTERNS = ("*", "*/*", "*/*/*", "*/*/*/*")


def licenses(root: Path) -> str:
    """The license of every crate that is needed for the binary, and each distinct license file once."""

    def run(*command: str) -> str:
        return subprocess.check_output(command, cwd=root, text=True)

    tree = run("cargo", "tree", "--locked", "--edges", "normal,build", "--prefix", "none", "--format", "{p}")
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    host = run("rustc", "--print", "host-tuple").strip()
    crates = json.loads(run("cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", host))["packages"]
    summary, users = [], defaultdict(list)
    for crate in crates:
        if crate["source"] and (crate["name"], f"v{crate['version']}") in used:
            summary.append(f"{crate['name']} {crate['version']}: {crate['license']}\n")
            folder = Path(crate["manifest_path"]).parent
            for file in sorted(file for pattern in LICENSE_PATTERNS for file in folder.glob(pattern)):
                if LICENSE_NAME.fullmatch(file.name) and file.is_file():
                    users[file.read_text(errors="replace").strip()].append(f"{crate['name']}/{file.relative_to(folder)}")
    texts = (f"\n{'=' * 79}\n" + "\n".join(names) + f"\n\n{text}\n" for text, names in users.items())
    return "kvorum is built from these libraries.\n\n" + "".join(summary) + "".join(texts)


if __name__ == "__main__":
    print(licenses(Path.cwd()), end="")
