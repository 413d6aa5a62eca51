#!/usr/bin/env python3
"""How much memory `kvasir route` needs for many open streams.

    bench/route_streams.py [--streams 9900] [--binary build/release/kvasir]

All clients connect at once. A mock server answers each request with one event, and ends the streams when
all are open. The router needs two open files for each stream (ulimit -n).
"""

import argparse
import asyncio
import multiprocessing
import re
import resource
import sys
import time

from http_client import Process

HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"


def chunk(data):
    return b"%x\r\n%s\r\n" % (len(data), data)


def serve(streams, port):
    """The engine, a process of its own."""
    async def run():
        all_open = asyncio.Event()
        begun = 0

        async def answer(reader, writer):
            nonlocal begun
            try:
                while True:
                    length = re.search(rb"Content-Length: (\d+)", await reader.readuntil(b"\r\n\r\n"))
                    if length is None:  # A health check.
                        writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
                        continue
                    await reader.readexactly(int(length.group(1)))
                    writer.write(HEAD + chunk(b"data: first\n\n"))
                    begun += 1
                    if begun == streams:
                        all_open.set()
                    await all_open.wait()
                    writer.write(chunk(b"data: [DONE]\n\n") + b"0\r\n\r\n")
            except (asyncio.IncompleteReadError, ConnectionError):
                writer.close()

        server = await asyncio.start_server(answer, "127.0.0.1", 0, backlog=8192)
        port.send(server.sockets[0].getsockname()[1])
        await server.serve_forever()

    asyncio.run(run())


async def ask(port, body):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"POST /v1/completions HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
    answer = await reader.readuntil(b"\r\n0\r\n\r\n")
    writer.close()
    return b"data: first\n\n" in answer and b"data: [DONE]\n\n" in answer


async def measure(streams, port):
    body = b'{"prompt": "%s", "stream": true}' % (b"word " * 200)
    answers = await asyncio.gather(*(ask(port, body) for _ in range(streams)), return_exceptions=True)
    return sum(answer is True for answer in answers)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", 1)[0])
    parser.add_argument("--streams", type=int, default=9900)
    parser.add_argument("--binary", default="build/release/kvasir")
    arguments = parser.parse_args()
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    receiver, sender = multiprocessing.Pipe(False)
    engine = multiprocessing.Process(target=serve, args=(arguments.streams, sender), daemon=True)
    engine.start()
    router = Process(arguments.binary, "route", f"http://127.0.0.1:{receiver.recv()}")
    try:
        start = time.monotonic()
        complete = asyncio.run(measure(arguments.streams, router.port))
        seconds = time.monotonic() - start
        with open(f"/proc/{router.process.pid}/status", encoding="ascii") as status:
            peak = int(re.search(r"VmHWM:\s+(\d+) kB", status.read()).group(1)) / 1024
        print(f"{complete} of {arguments.streams} streams complete after {seconds:.1f} s; the router needed "
              f"{peak:.0f} MiB")
        return 0 if complete == arguments.streams else 1
    finally:
        router.process.kill()
        router.process.wait()
        engine.terminate()


if __name__ == "__main__":
    sys.exit(main())
