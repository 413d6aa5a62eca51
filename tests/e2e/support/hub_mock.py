"""An imitated hub, and a tiny model for it."""

import functools
import hashlib
import json
import random
import struct
import urllib.parse

from support.file_server import Server


@functools.cache
def tiny_shards(seed):
    """(the files, the file of each tensor)"""
    shapes = {"embed_tokens": [256, 64], "norm": [64], "layers.0.input_layernorm": [64],
              "layers.0.post_attention_layernorm": [64]}
    shapes |= {f"layers.0.self_attn.{name}_proj": [64, 64] for name in "qkvo"}
    shapes |= {f"layers.0.mlp.{name}_proj": [64, 64] for name in ("gate", "up", "down")}
    rng, files, places = random.Random(seed), {}, {}
    for shard in (0, 1):
        name, header, data = f"model-0000{shard + 1}-of-00002.safetensors", {}, b""
        for tensor, shape in list(shapes.items())[shard::2]:
            count = shape[0] * (shape[1] if len(shape) == 2 else 1)
            values = b"".join(struct.pack("<f", rng.gauss(0, 0.3))[2:] for _ in range(count))
            header[f"model.{tensor}.weight"] = {"dtype": "BF16", "shape": shape,
                                                "data_offsets": [len(data), len(data) + len(values)]}
            places[f"model.{tensor}.weight"] = name
            data += values
        text = json.dumps(header).encode()
        text += b" " * (-len(text) % 8)
        files[name] = struct.pack("<Q", len(text)) + text + data
    return files, places


def tiny_folder(seed=1, **settings):
    """The files of a Llama with one layer, in two shards, whose tokens are bytes."""
    shown = [*range(33, 127), *range(161, 173), *range(174, 256)]
    tokens = [chr(code) for code in [*shown, *range(256, 512 - len(shown))]]
    files, places = tiny_shards(seed)
    texts = {
        "model.safetensors.index.json": {"weight_map": places},
        "config.json": {"model_type": "llama", "hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1,
                        "num_attention_heads": 2, "num_key_value_heads": 2, "vocab_size": 256, "rms_norm_eps": 1e-5,
                        "max_position_embeddings": 512, "tie_word_embeddings": True, "torch_dtype": "bfloat16",
                        "bos_token_id": 0, "eos_token_id": 0} | settings,
        "tokenizer.json": {"added_tokens": [], "normalizer": None, "decoder": {"type": "ByteLevel"},
                           "pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": False, "use_regex": True},
                           "model": {"type": "BPE", "vocab": {token: at for at, token in enumerate(tokens)},
                                     "merges": []}}}
    return files | {name: json.dumps(text).encode() for name, text in texts.items()} | {"other.bin": b"unused"}


def entry(path, data):
    git = hashlib.sha1(b"blob %d\0" % len(data) + data).hexdigest()
    large = {"lfs": {"oid": hashlib.sha256(data).hexdigest(), "size": len(data), "pointerSize": 130}}
    return {"type": "file", "path": path, "size": len(data), "oid": git} | ({} if path.endswith(".json") else large)


class Hub(Server):
    """Serves `repos`: {(OWNER/REPO, revision): {path: bytes}}. `meddle(handler, file)` may answer instead."""

    PAGE = 3

    def __init__(self):
        super().__init__(self.answer)
        self.http.RequestHandlerClass = type("Handler", (self.http.RequestHandlerClass,),
                                             {"do_HEAD": self.http.RequestHandlerClass.do_GET})
        self.about = {}
        self.repos, self.sent, self.meddle = {}, [], lambda handler, file: False

    def answer(self, handler, _):
        url = urllib.parse.urlsplit(handler.path)
        owner, name, kind, revision, *rest = map(urllib.parse.unquote, url.path.removeprefix("/api/models")[1:].split("/"))
        path, repo = "/".join(rest), f"{owner}/{name}"
        if self.meddle(handler, path):
            return
        versions = {branch: files for (one, branch), files in self.repos.items() if one == repo}
        found = [(commit, files) for branch, files in versions.items()
                 if revision in (branch, commit := hashlib.sha1(repr(files).encode()).hexdigest())]
        if not found:
            handler.head(404 if versions else 401, Content_Length=0,
                         X_Error_Code="RevisionNotFound" if versions else "RepoNotFound")
            return
        commit, files = found[0]
        if kind == "revision":
            handler.serve(json.dumps({"id": repo, "sha": commit, **self.about}).encode())
        elif kind == "tree":
            start = int(urllib.parse.parse_qs(url.query).get("cursor", [0])[0])
            entries = [entry(*file) for file in files.items()]
            link = {"Link": f'<{self.url(url.path)}?cursor={start + self.PAGE}>; rel="next"'}
            handler.serve(json.dumps(entries[start:start + self.PAGE]).encode(),
                          **(link if start + self.PAGE < len(entries) else {}))
        else:
            about = entry(path, files[path])
            self.sent += [path] if handler.command == "GET" and not handler.piece else []
            handler.serve(files[path], etag=f'"{about.get("lfs", about)["oid"]}"', X_Repo_Commit=commit,
                          cut=0 if handler.command == "HEAD" else None)
