"""Real vectors: all-MiniLM-L6-v2 (Apache-2.0) over the glosses of Princeton's WordNet 3.0. They are computed once."""

import random
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
BATCH = 64


def glosses() -> list[tuple[str, int]]:
    """Every gloss with its topic, the number of its lexicographer file, in a fixed random order."""
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["apt-get", "-qq", "download", "wordnet-base"], cwd=directory, check=True)
        [package] = Path(directory).glob("*.deb")
        subprocess.run(["dpkg", "--extract", package, directory], check=True)
        files = sorted(Path(directory, "usr/share/wordnet").glob("data.*"))
        lines = [line for file in files for line in file.read_text().splitlines() if not line.startswith(" ")]
    random.Random(1).shuffle(lines)
    return [(line.partition("|")[2].strip(), int(line.split()[1])) for line in lines]


def embed(texts: list[str]) -> np.ndarray:
    import onnxruntime
    from huggingface_hub import hf_hub_download
    from tokenizers import Tokenizer

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    # Texts of one length need no padding.
    order = np.argsort([len(each.ids) for each in tokenizer.encode_batch(texts)], kind="stable")
    tokenizer.enable_padding()
    vectors = np.empty((len(texts), DIMENSIONS), np.float32)
    for start in range(0, len(texts), BATCH):
        numbers = order[start : start + BATCH]
        encoded = tokenizer.encode_batch([texts[number] for number in numbers])
        ids, mask = np.array([each.ids for each in encoded]), np.array([each.attention_mask for each in encoded])
        [states] = model.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)})
        vectors[numbers] = (states * mask[:, :, None]).sum(axis=1)
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def load(cache: Path, count: int) -> tuple[np.ndarray, np.ndarray]:
    """`count` vectors of length 1, and their topics."""
    file = cache / "wordnet-embeddings.npz"
    if not file.exists() or len(np.load(file)["topics"]) < count:
        print(f"embedding {count:,} texts, about 200 a second", file=sys.stderr)
        texts, topics = zip(*glosses()[:count], strict=True)
        partial = file.with_suffix(".partial.npz")
        np.savez(partial, vectors=embed(list(texts)), topics=np.array(topics))
        partial.rename(file)
    saved = np.load(file)
    return saved["vectors"][:count], saved["topics"][:count]
