"""Runs Kvasir with its defaults, apart from the user's settings and caches."""

import contextlib
import json
import os
import pathlib
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any

import http_client
import samples
from outcome import NOT_JUDGED, Stop
from support.launcher import READY, NotReady, Service

LogProbs = dict[int, float]  # Of one position, by token.
TOP = 512  # Far more than Transformers reports, so that a quantized model's list still has all of those tokens.


class KvasirError(Exception):
    """Kvasir has refused something, or has crashed."""


def stop_if_killed(exit_code: int | None) -> None:
    if exit_code == -signal.SIGKILL:
        raise Stop(NOT_JUDGED, "Kvasir was killed, probably for lack of memory")


def error_of(done: subprocess.CompletedProcess[str]) -> KvasirError:
    stop_if_killed(done.returncode)
    last_line = "".join(done.stderr.splitlines()[-1:])
    return KvasirError(f"`kvasir {done.args[1]}` ended with {done.returncode}: {last_line}")


class Server(Service):
    LIMIT_S = 3600  # A large model loads for minutes.

    def wait_until_ready(self) -> None:
        try:
            super().wait_until_ready()
        except NotReady as error:
            stop_if_killed(self.process.poll())
            raise KvasirError(f"the server did not start: {str(error).splitlines()[-1]}") from error

    def post(self, path: str, body: dict[str, Any]) -> Any:
        try:
            status, reply = http_client.request(self.port, "POST", path, body, self.LIMIT_S)
        except OSError as error:
            with contextlib.suppress(subprocess.TimeoutExpired):
                stop_if_killed(self.process.wait(1))
            raise KvasirError(f"{path} gave no reply ({error}): {self.last_words()[-500:]}") from error
        if status != 200:
            raise KvasirError(f"{path} answered {status}: {reply.decode(errors='replace'):.500}")
        return json.loads(reply)


class Kvasir:
    def __init__(self, program: str, work: pathlib.Path) -> None:
        self.program, self.work = program, work
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("KVASIR_")}
        self.environment |= {"XDG_CONFIG_HOME": str(work), "XDG_STATE_HOME": str(work), "KVASIR_MODELS_DIR": str(work),
                             "KVASIR_CACHE_WEIGHTS": "off"}

    def run(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.program, *map(str, arguments)], env=self.environment, stdin=subprocess.DEVNULL,
                              capture_output=True, text=True, errors="replace", check=False)

    def output(self, *arguments: object) -> str:
        done = self.run(*arguments)
        if done.returncode:
            raise error_of(done)
        return done.stdout

    def inspect(self, model: str) -> Any:
        """For a repository, this downloads only the headers of the weights."""
        done = self.run("inspect", model, "--no-mmproj", "--json")
        # The command also fails for a supported model that is too large for this machine, but still describes it.
        if not done.stdout or (outline := json.loads(done.stdout))["config"] is None:
            raise error_of(done)
        return outline

    def logprobs(self, model: str, tokens: list[int], positions: list[int], *options: str) -> list[LogProbs]:
        with tempfile.TemporaryDirectory(dir=self.work) as copies:  # A quantized copy is deleted before the next is made.
            printed = self.output("logits", model, *options, "--models-dir", copies, "--top", TOP,
                                  "--tokens", ",".join(map(str, tokens)), "--positions", ",".join(map(str, positions)))
        try:
            rows = json.loads(printed)["positions"]
        except ValueError as error:  # NaN is no JSON.
            raise KvasirError("the logits are not finite") from error
        return [{token: logit - row["logsumexp"] for token, logit in zip(row["ids"], row["logits"], strict=True)}
                for row in rows]

    @contextlib.contextmanager
    def server(self, model: str, context: int) -> Iterator[Server]:
        """All servers share one folder for KV. Each stops gracefully, and so saves what it has computed."""
        command = [self.program, "serve", model, "--port", 0, "--ctx", context, "--no-mmproj", "--template-date", samples.DATE,
                   "--kv-disk", self.work / "kv", "--store-wait-ms", 60000]
        with Server(command, READY, env=self.environment) as server:
            yield server
            server.kill(signal.SIGTERM)
