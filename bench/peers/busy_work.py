"""The other work of busy.py. Each kind goes on until its server ends."""

import contextlib
import dataclasses
import http.client
import json
import pathlib
import random
import tempfile
import threading
from collections.abc import Callable, Iterator

import engines
import images
from engines import Request, Server

USER_KEY, OTHER_KEY = "user", "other"


def new_tokens(count: int) -> list[int]:
    return random.choices(range(1000, 8000), k=count)


def completion(prompt: list[int], answer_tokens: int, **fields: object) -> Request:
    return {"prompt": prompt, "max_tokens": answer_tokens, "temperature": 1, "ignore_eos": True, **fields}


@contextlib.contextmanager
def post(server: Server, body: Request) -> Iterator[http.client.HTTPResponse]:
    path = "/v1/chat/completions" if "messages" in body else "/v1/completions"
    with contextlib.closing(http.client.HTTPConnection(server.url.removeprefix("http://"), timeout=engines.PATIENCE_S)) as connection:
        connection.request("POST", path, json.dumps(body), {"Authorization": f"Bearer {USER_KEY}"})
        reply = connection.getresponse()
        if reply.status != 200:
            raise http.client.HTTPException(f"{path} answered {reply.status}: {reply.read()[:500]!r}")
        yield reply


@dataclasses.dataclass(frozen=True)
class Work:
    title: str
    request: Callable[[], Request] = dict
    clients: int = 1
    job_key: str = ""  # If set, `kvasir batch` sends the requests with this key.
    has_peer: bool = True  # llama-server is measured beside it too.


WORKS = {
    "idle": Work("idle", clients=0),
    "prefill": Work("a long prefill", lambda: completion(new_tokens(4000), 1)),
    "job": Work("a batch job", lambda: completion(new_tokens(70), 8), 16, USER_KEY),
    "other-job": Work("another key's batch job", lambda: completion(new_tokens(70), 8), 16, OTHER_KEY, has_peer=False),
    "flow": Work("four clients with short requests", lambda: completion(new_tokens(70), 8), 4),
    "streams": Work("eight streams", lambda: completion(new_tokens(4), 2000), 8, has_peer=False),
    "scoring": Work("scoring", lambda: completion(new_tokens(2000), 1, echo=True, logprobs=1), has_peer=False),
    "image": Work("an image", lambda: {"messages": [images.user("What is this?", images.new_picture(1280, 720))], "max_tokens": 1},
                  has_peer=False),
    "model": Work("another model's prefill", lambda: completion(new_tokens(4000), 1), has_peer=False)}


@contextlib.contextmanager
def running(work: Work, server: Server, program: str, fields: Callable[[int], Request]) -> Iterator[Callable[[], None]]:
    """`fields` adds to the requests of each client. Yields a function that ends the program if the work has failed."""
    errors: list[str] = []

    def keep_asking(client: int) -> None:
        try:
            while True:
                with post(server, work.request() | fields(client)) as reply:
                    reply.read()
        except (OSError, http.client.HTTPException) as error:
            errors.append(str(error))

    def check() -> None:
        if job and job.process.poll() is not None:
            job.fail("has ended")
        if errors:
            server.fail(f"cannot run {work.title}: {errors[0]}\nChoose other work with --works.")

    with contextlib.ExitStack() as stack:
        job = None
        if work.job_key:
            rows = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()), "rows.jsonl")
            rows.write_text("".join(json.dumps({"custom_id": str(row), "method": "POST", "url": "/v1/completions",
                                                "body": work.request() | fields(row % work.clients)}) + "\n" for row in range(3000)))
            job = engines.Engine([program, "batch", "-i", rows, "-o", f"{rows}.out", "--url", server.url, "--api-key", work.job_key])
            stack.callback(job.close)
        for client in range(0 if job else work.clients):
            threading.Thread(target=keep_asking, args=(client,), daemon=True).start()
        yield check
        check()
