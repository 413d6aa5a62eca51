"""Starts servers, and sends them hundreds of streamed requests at once."""
import asyncio
import contextlib
import dataclasses
import json
import pathlib
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Mapping, Sequence

LIMIT_S = 300


class Failure(Exception):
    pass


@dataclasses.dataclass(frozen=True)
class Server:
    port: int
    pid: int

    def ask(self, path: str, body: object = None) -> bytes:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}{path}", data, {"Content-Type": "application/json"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=LIMIT_S) as reply:
            return bytes(reply.read())

    def processor_s(self) -> float:
        """That of the threads that still run."""
        return sum(int(path.read_text().split()[0]) for path in pathlib.Path(f"/proc/{self.pid}/task").glob("*/schedstat")) / 1e9


@contextlib.contextmanager
def started(command: Sequence[object], environment: Mapping[str, str] | None = None) -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with (tempfile.TemporaryFile() as log,
          subprocess.Popen([*map(str, command), "--port", str(port)], env=environment, stdout=log, stderr=log) as process):
        try:
            server, deadline = Server(port, process.pid), time.monotonic() + LIMIT_S
            while True:
                with contextlib.suppress(OSError):
                    server.ask("/health")
                    break
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    raise Failure(f"{command[0]} does not start:\n{log.read()[-2000:].decode(errors='replace')}")
                time.sleep(0.01)
            yield server
        finally:
            process.terminate()


@dataclasses.dataclass(frozen=True)
class Answer:
    first_s: float  # Until the first event.
    events: int


async def stream(port: int, path: str, body: Mapping[str, object]) -> Answer:
    data = json.dumps({**body, "stream": True}).encode()
    began = time.monotonic()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Type: application/json\r\n"
                 f"Content-Length: {len(data)}\r\n\r\n".encode() + data)
    head = await reader.readuntil(b"\r\n\r\n")
    first = await reader.read(1)
    first_s = time.monotonic() - began
    rest = first + await reader.read()
    writer.close()
    if b" 200 " not in head[:15]:
        raise Failure(f"{path}: {(head + rest)[:600].decode(errors='replace')}")
    return Answer(first_s, rest.count(b"}\n"))


def answers(server: Server, path: str, bodies: Sequence[Mapping[str, object]], clients: int) -> tuple[list[Answer], float]:
    """The answers, and the seconds that they took together."""
    waiting, done = list(reversed(bodies)), []

    async def client() -> None:
        while waiting:
            done.append(await stream(server.port, path, waiting.pop()))

    async def together() -> None:
        await asyncio.wait_for(asyncio.gather(*(client() for _ in range(clients))), LIMIT_S)

    began = time.monotonic()
    try:
        asyncio.run(together())
    except (OSError, EOFError, asyncio.TimeoutError) as error:
        raise Failure(f"{path}: {error!r}") from error
    return done, time.monotonic() - began
