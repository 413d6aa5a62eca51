"""Each engine with its best settings for the cases of cache.py."""

import argparse
import contextlib
import dataclasses
import os
import shlex
import tempfile
from collections.abc import Iterator

import engines
from engines import Server

CLIENT_COUNT = 16


@dataclasses.dataclass(frozen=True)
class Setup:
    folder: str  # For KV that outlasts the server.
    context: int
    max_contexts: int = 0  # The KV memory holds so many contexts; 0: it is not limited.
    node: str = ""  # The URL from Contender.shared_store().
    is_second: bool = False  # The server stands for another machine.


class Contender:
    is_exact = False  # Whether it promises that caching changes no log-probability.

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options

    def start(self, setup: Setup) -> Server:
        raise NotImplementedError

    @contextlib.contextmanager
    def shared_store(self, tokens: int) -> Iterator[str]:
        """Runs the process through which its servers share KV, if it has one."""
        yield ""

    def save(self, server: Server) -> None:
        """Does what a client must do to keep the last prompt's KV."""

    def restore(self, server: Server) -> None:
        """Does what a client must do to get that KV into a new server."""


class Kvasir(Contender):
    is_exact = True

    def __init__(self, options: argparse.Namespace, fast: bool) -> None:
        super().__init__(options)
        self.fast = fast

    def start(self, setup: Setup) -> Server:
        options = self.options
        model = [options.model, "--fast"] if self.fast else [options.default_model]
        disk = tempfile.mkdtemp(dir=setup.folder) if setup.is_second else os.path.join(setup.folder, "kv")
        command = [options.kvasir, "serve", *model, "--threads", options.threads, "--kv-disk", disk, "--responses", disk]
        if setup.max_contexts:
            command += ["--kv-memory", setup.max_contexts * setup.context * options.token_bytes["r8" if self.fast else "f16"]]
        if setup.node:
            command += ["--kv-remote", setup.node]
        return Server(command)

    @contextlib.contextmanager
    def shared_store(self, tokens: int) -> Iterator[str]:
        memory_bytes = max(1 << 30, 2 * tokens * self.options.token_bytes["f16"])
        with contextlib.closing(engines.Node(self.options.kvasir, memory_bytes)) as node:
            node.wait()
            yield f"node://127.0.0.1:{node.port}"


class LlamaServer(Contender):
    def __init__(self, options: argparse.Namespace, command: list[str]) -> None:
        super().__init__(options)
        self.command = command

    def start(self, setup: Setup) -> Server:
        program, *own = self.command
        command = [program, "--slot-save-path", setup.folder + os.sep, "--threads-http", str(CLIENT_COUNT + 2), *own]
        # Each slot would compute a cold prefix for itself, so clients that share one finish soonest with a single slot.
        return engines.llama_server(command, self.options.gguf, self.options.threads, None, setup.context, setup.max_contexts or 1)

    def save(self, server: Server) -> None:
        server.post("/slots/0?action=save", {"filename": "slot.bin"})

    def restore(self, server: Server) -> None:
        server.post("/slots/0?action=restore", {"filename": "slot.bin"})


class Vllm(Contender):
    def start(self, setup: Setup) -> Server:
        options = self.options
        token_bytes = options.token_bytes["f16"] * (2 if "float32" in options.vllm_options else 1)
        more = ["--max-model-len", setup.context, "--max-num-seqs", CLIENT_COUNT, "--enable-prompt-tokens-details",
                "--kv-cache-memory-bytes", (setup.max_contexts or 2) * setup.context * token_bytes]
        return engines.vllm(options.vllm, options.model, options.threads, [*map(str, more), *shlex.split(options.vllm_options)])
