"""Servers with stages, and what to ask them."""

import contextlib
import pathlib
import random
import signal
import tempfile
from collections.abc import Iterator
from typing import Any

from cli_harness import BINARY, ProgramTest, clean_environment
from server_harness import Server

from support.family_logits import golden_family
from support.fault_proxy import TcpProxy
from support.launcher import Service
from support.models import family_folder
from support.ports import free_port


class Stage(Service):
    def __init__(self, model: pathlib.Path, *options: object, listen: str = "", env: dict[str, str] | None = None) -> None:
        listen = listen or f"127.0.0.1:{free_port()}"
        super().__init__([BINARY, "stage", model, "--listen", listen, "--threads", 1, *options],
                         r"waiting for a server at \S+:(?P<port>\d+)", env=env or clean_environment())

    def wait_for_log(self, text: str, count: int = 1) -> None:
        self.wait_for(lambda: self.log_text().count(text) >= count, text)


def tokens(seed: int, count: int = 150) -> list[int]:
    return random.Random(seed).choices(range(3, family_folder.VOCAB), k=count)


def ask(server: Server, prompt: list[int] | list[list[int]], **fields: Any) -> tuple[Any, dict[str, int]]:
    """(what must never change, cached tokens by origin)"""
    reply = server.complete(prompt, **{"max_tokens": 20, "ignore_eos": True, "logprobs": 5, "kvasir": True, **fields})
    return reply["choices"], reply["kvasir"]["cached_tokens"]


def addresses(*stages: Stage | TcpProxy) -> str:
    return ",".join(f"127.0.0.1:{stage.port}" for stage in stages)


class StagesCase(ProgramTest):
    def setUp(self) -> None:
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def model(self, family: str) -> pathlib.Path:
        return family_folder.write_folder(golden_family(family), self.work / family)

    def stage(self, model: pathlib.Path, *options: object, **more: Any) -> Stage:
        return self.enterContext(Stage(model, *options, **more))

    @contextlib.contextmanager
    def serve(self, model: pathlib.Path, stages: list[Any], *options: object, wait: bool = True) -> Iterator[Server]:
        """The server saves its KV before it ends."""
        staged = ["--stages", addresses(*stages)] if stages else []
        with Server(str(model), "--threads", 1, *staged, *options, wait=wait) as server:
            yield server
            if server.process.poll() is None:
                self.assertEqual(server.kill(signal.SIGTERM), 0, server.log_text())

    def refused(self, model: pathlib.Path, *options: object, says: list[str], code: int = 2) -> None:
        """For a server that has begun to listen."""
        with Server(str(model), "--threads", 1, *options, wait=False) as server:
            self.assertEqual(server.process.wait(120), code, server.log_text())
            for part in says:
                self.assertIn(part, server.log_lines()[-1])
            self.reads_well(("serve",), server.log_lines()[-1])
