"""Writes stores as Ollama does, and starts `kvasir serve --ollama` on them."""

import hashlib
import json
import pathlib

from cli_harness import HOME, clean_environment, wait_until
from server_harness import Server

LAYER = "application/vnd.ollama.image."


def add_blob(store, content):
    digest = hashlib.sha256(content).hexdigest()
    pathlib.Path(store, "blobs").mkdir(parents=True, exist_ok=True)
    pathlib.Path(store, "blobs", f"sha256-{digest}").write_bytes(content)
    return f"sha256:{digest}"


def add_manifest(store, name, text):
    """`name` is [[HOST/]NAMESPACE/]NAME:TAG."""
    parts = name.replace(":", "/").split("/")
    path = pathlib.Path(store, "manifests", *["registry.ollama.ai", "library"][:4 - len(parts)], *parts)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def manifest_of(store, **layers):
    """A layer is bytes, or else the digest that the manifest is to have."""
    return {"schemaVersion": 2, "layers": [
        {"mediaType": LAYER + kind, "digest": add_blob(store, content) if isinstance(content, bytes) else content}
        for kind, content in layers.items()]}


def add_model(store, name, **layers):
    return add_manifest(store, name, json.dumps(manifest_of(store, **layers)))


def without_jinja(weights):
    """The bytes of a GGUF file, with its chat template under a key of the same length that means nothing."""
    return weights.replace(b"tokenizer.chat_template", b"general.former_template")


def logged_prompt(server, path, body):
    """The reply and the prompt of a request, or the error and None. The server has --log-json and --log-prompts."""
    status, headers, reply = server.request("POST", path, {"stream": False} | body)
    if status != 200:
        return reply, None

    def prompts():
        lines = [line for line in server.log_lines() if headers["X-Request-Id"] in line]
        return [record["prompt"] for record in map(json.loads, lines) if "prompt" in record]

    wait_until(prompts, "the request in the log")
    return reply, prompts()[0]


def serve_store(store, *options, **environment):
    variables = {"HOME": HOME.name, "OLLAMA_MODELS": str(store), "XDG_CACHE_HOME": HOME.name, "HF_HOME": HOME.name}
    return Server("--ollama", "--threads", 1, "--kv-memory", "16M", *options, env=clean_environment(**variables | environment))
