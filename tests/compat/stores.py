"""A disk, a storage node and Redis that start with recorded contents."""

import contextlib
import pathlib
import re
import tempfile
import time
from collections.abc import Callable, Iterator

import resp
from harness import Node, Process, Redis, Server, cli, free_port

STORE_KEY = "0123456789abcdef" * 4
FORMS = ("plain", "encrypted")

Contents = dict[str, bytes]  # By path in the store's folder, or by key in Redis. An empty folder's path ends with a slash.
Store = tuple[list[str], Callable[[], Contents]]  # The options of a server, and a function that reads the store.
Upgrade = Callable[[str, str], None]  # Gets a store's source for `kvasir import` and its URL, before any process uses it.


def form_options(form: str) -> list[str]:
    if form == "plain":
        return []
    key = pathlib.Path(cli.HOME.name, "store.key")
    key.write_text(STORE_KEY + "\n")
    return ["--store-key", str(key)]


def run_import(form: str, *words: str, env: dict[str, str] | None = None) -> str:
    done = cli.kvasir("import", *words, *form_options(form), env=env)
    assert done.returncode == 0, (done.stdout + done.stderr).decode()
    return done.stdout.decode()


def blocks_in(contents: Contents) -> Contents:
    return {name: data for name, data in contents.items() if re.search(r"[/:][0-9a-f]{64}$", name)}


def write_files(folder: str, contents: Contents) -> None:
    for name, data in contents.items():
        path = pathlib.Path(folder, name)
        path.parent.parent.mkdir(mode=0o700, exist_ok=True)
        path.parent.mkdir(mode=0o700, exist_ok=True)
        if name.endswith("/"):
            path.mkdir(mode=0o700, exist_ok=True)
        else:
            path.write_bytes(data)


def read_files(folder: str) -> Contents:
    while True:
        with contextlib.suppress(FileNotFoundError):  # The store may rename or delete a file meanwhile.
            paths = {str(path.relative_to(folder)): path for path in pathlib.Path(folder).rglob("*")}
            return ({name: path.read_bytes() for name, path in paths.items() if path.is_file()}
                    | {name + "/": b"" for name, path in paths.items() if path.is_dir() and not any(path.iterdir())})


@contextlib.contextmanager
def disk_store(contents: Contents, _upgrade: Upgrade | None = None) -> Iterator[Store]:
    with tempfile.TemporaryDirectory() as folder:
        write_files(folder, contents)
        yield ["--kv-disk", folder], lambda: read_files(folder)


@contextlib.contextmanager
def node_store(contents: Contents, upgrade: Upgrade | None = None) -> Iterator[Store]:
    class RecordedNode(Node):
        def start(self) -> None:  # As in an upgrade, the program's first start finds the files.
            write_files(self.folder.name + "/kv", contents)
            if upgrade:
                pathlib.Path(self.folder.name, "kv").mkdir(exist_ok=True)
                pathlib.Path(self.folder.name, "kv/tombstones").touch()  # The changelog's step for early releases.
                upgrade(self.folder.name + "/kv", self.url)
            super().start()

    with RecordedNode() as node:
        yield ["--kv-remote", f"node://127.0.0.1:{node.port}"], lambda: read_files(node.folder.name + "/kv")


@contextlib.contextmanager
def redis_store(contents: Contents, upgrade: Upgrade | None = None) -> Iterator[Store]:
    def read() -> Contents:
        values = {key[1:]: ask(["GET", key[1:]]) for key in ask(["KEYS", "*"])}
        return {key: value[1:].encode("latin-1") for key, value in values.items() if value is not None}

    with Redis() as redis, resp.connected(redis.port) as ask:
        for key, data in contents.items():
            assert ask(["SET", key, data.decode("latin-1")]) == "+OK"
        url = f"redis://127.0.0.1:{redis.port}"
        if upgrade:
            upgrade(url, url)
        yield ["--kv-remote", url], read


STORES = {"disk": disk_store, "node": node_store, "redis": redis_store}


@contextlib.contextmanager
def gateway(nodes: list[str], *options: str) -> Iterator[Callable[[list[str]], object]]:
    """Yields a function that sends a command to a gateway over the nodes with these URLs."""
    port = free_port()
    command = [cli.BINARY, "gateway", ",".join(nodes), "--listen", f"127.0.0.1:{port}", *options]
    process = Process(cli.HOME.name, f"gateway-{port}", command, "serving Redis")
    try:
        with resp.connected(port) as ask:
            yield ask
    finally:
        process.kill()


def stop(server: Server) -> None:
    """Ends the server after it has sent all its writes to its stores."""
    server.terminate()
    assert server.process.wait() == 0, server.log_text()


def left_by(server: Server, read: Callable[[], Contents]) -> Contents:
    """Stops the server and returns its store's contents. Only for recording: a node gets a second to write its files."""
    stop(server)
    time.sleep(1)
    return read()
