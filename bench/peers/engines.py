"""How each engine is started and asked. Servers listen on the loopback device and send no usage reports."""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from typing import Any, NoReturn

sys.path.extend(str(pathlib.Path(__file__).resolve().parents[2] / folder) for folder in ("bench", "tests/e2e"))
from http_client import is_up, open_reply
from support.launcher import NotReady, Service, listens
from support.ports import free_port

Request = dict[str, Any]  # The body of a completion or of a chat.
PRIVATE = {"DO_NOT_TRACK": "1", "VLLM_NO_USAGE_STATS": "1", "OPENVINO_TELEMETRY_OPTOUT": "1", "HF_HUB_OFFLINE": "1",
           "VLLM_HOST_IP": "127.0.0.1", "VLLM_LOOPBACK_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo"}
PATIENCE_S = 3600  # vLLM compiles the model at its start, and long prompts take many minutes.


class Engine(Service):
    """A group of processes that answers requests. Paths in its command must be absolute."""

    LIMIT_S, POLL_S = PATIENCE_S, 0.01  # cache.py times the start.

    def __init__(self, command: list[object], variables: dict[str, str] | None = None, piped: bool = False) -> None:
        self.timings: dict[str, float] = {}  # What llama-server says about the last request.
        self.folder = tempfile.TemporaryDirectory()  # Some engines write a log where they run.
        streams: dict[str, Any] = {"stdout": subprocess.PIPE} if piped else {}
        super().__init__(command, cwd=self.folder.name, env={**os.environ, **PRIVATE, **(variables or {})},
                         stdin=subprocess.PIPE, text=True, start_new_session=True, **streams)

    def is_ready(self) -> bool:
        return True

    def wait(self) -> None:
        """The constructor returns at once, and this when the engine is ready."""
        try:
            self.wait_for(self.is_ready, "the start")
        except NotReady:
            self.fail("did not start")

    def lengths(self, requests: list[Request], at_once: int) -> list[int]:
        """Answers the requests, and returns the number of tokens of each answer."""
        raise NotImplementedError

    def speed(self, requests: list[Request], at_once: int) -> float:
        begin = time.monotonic()
        lengths = self.lengths(requests, at_once)
        seconds = time.monotonic() - begin
        if lengths != [request["max_tokens"] for request in requests]:
            self.fail(f"gave outputs of {lengths} tokens")
        return sum(lengths) / seconds

    def fail(self, problem: str) -> NoReturn:
        sys.exit(f"{self.last_words()}\n{self.process.args!r} {problem}")

    def close(self) -> None:
        for how in (signal.SIGTERM, signal.SIGKILL):
            with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(self.process.pid, how)
                self.process.wait(15)
        self.folder.cleanup()


class Server(Engine):
    def __init__(self, command: list[object], variables: dict[str, str] | None = None) -> None:
        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        self.first_token_s: list[float] = []  # Of each streamed request.
        super().__init__([*command, "--host", "127.0.0.1", "--port", port], variables)

    def is_ready(self) -> bool:
        return is_up(self.url)

    def last_event(self, lines: Iterable[bytes], begin: float) -> Any:
        events = [(time.monotonic(), json.loads(line[5:])) for line in lines if line.startswith(b"data: {")]
        if not events or not events[-1][1].get("usage"):
            self.fail(f"ended a stream with {events[-1:]}")
        with_text = (at for at, event in events if any(choice["text"] for choice in event["choices"]))
        self.first_token_s.append(next(with_text, events[-1][0]) - begin)
        return events[-1][1]

    def post(self, path: str, request: Request) -> Any:
        """The reply, or a stream's last event."""
        body = json.dumps(request).encode()
        begin = time.monotonic()
        try:
            with open_reply(self.url, "POST", path, body, PATIENCE_S) as reply:
                if reply.status != 200:
                    self.fail(f"answered {reply.status}: {reply.read()[:500]!r}")
                return self.last_event(reply, begin) if request.get("stream") else json.load(reply)
        except OSError as error:
            self.fail(f"did not answer ({error}); compare without it")

    def answer(self, request: Request) -> Any:
        path = "/v1/chat/completions" if "messages" in request else "/v1/completions"
        return self.post(path, {"model": "model", "ignore_eos": True, **request})

    def length(self, request: Request) -> int:
        answer = self.answer(request)
        self.timings = answer.get("timings", {})
        return int(answer["usage"]["completion_tokens"])

    def lengths(self, requests: list[Request], at_once: int) -> list[int]:
        with concurrent.futures.ThreadPoolExecutor(at_once) as pool:
            return list(pool.map(self.length, requests))


class Node(Engine):
    """A storage node of Kvasir."""

    def __init__(self, program: str, memory_bytes: int) -> None:
        self.port = free_port()
        super().__init__([program, "store", "--listen", f"127.0.0.1:{self.port}", "--memory", memory_bytes])

    def is_ready(self) -> bool:
        return listens(self.port)


def kvasir(program: str, model: str, threads: int, draft: str | None, context: int) -> Server:
    # Random prompts make a model repeat itself, which guesses from repeated text would exploit.
    return Server([program, "serve", model, "--threads", threads, "--kv-disk", "off", "--ctx", context,
                   *(["--draft", draft] if draft else ["--speculate", "off"])])


def llama_server(command: list[str], model: str, threads: int, draft: str | None, context: int, slots: int) -> Server:
    program, *options = command  # The options come last, so that they can override ours.
    return Server([program, "-m", model, "-t", threads, "-fa", "on", "-c", context * slots, "-np", slots,
                   "--threads-http", slots + 2,
                   *(["-md", draft, "--spec-type", "draft-simple"] if draft else []), *options])


def vllm(python: str, folder: str, threads: int, more: list[str]) -> Server:
    # Left to itself, vLLM keeps a core free, and runs the model in a second process that competes with the first.
    variables = {"OMP_NUM_THREADS": str(threads), "VLLM_CPU_OMP_THREADS_BIND": "nobind", "KMP_BLOCKTIME": "5",
                 "VLLM_ENABLE_V1_MULTIPROCESSING": "0",
                 "LD_PRELOAD": f"libtcmalloc_minimal.so.4:{pathlib.Path(python).parent.parent}/lib/libiomp5.so"}
    return Server([python, "-m", "vllm.entrypoints.openai.api_server", "--model", folder, "--served-model-name", "model",
                   "--block-size", 32, "--max-num-batched-tokens", 2048, "--max-model-len", 2048, "--max-num-seqs", 8,
                   "--kv-cache-memory-bytes", 1 << 30, "--gpu-memory-utilization", 0.1, "--enable-prefix-caching",
                   "--disable-log-stats", *more], variables)


class OpenVino(Engine):
    """It is called directly and makes no text, which favours it a little."""

    def __init__(self, python: str, folder: str, threads: int) -> None:
        super().__init__([python, pathlib.Path(__file__).resolve().with_name("openvino_worker.py"), folder, threads],
                         piped=True)

    def lengths(self, requests: list[Request], at_once: int) -> list[int]:
        with contextlib.suppress(BrokenPipeError):
            print(json.dumps([requests, at_once]), file=self.process.stdin, flush=True)
        for line in self.process.stdout or []:
            if line.startswith("lengths "):
                return list(map(int, line.split()[1:]))
        self.fail("has exited")
