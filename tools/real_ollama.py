"""The real Ollama, from PATH: offline, on a loopback port and in a folder of its own. For tests and benchmarks."""

import http.client
import json
import os
import pathlib
import socket
import subprocess
import time
import urllib.request


class RealOllama:
    def __init__(self, folder: str) -> None:
        self.folder = pathlib.Path(folder)
        self.store, self.log = self.folder / "store", self.folder / "ollama.log"
        self.store.mkdir(parents=True)
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            self.port = free.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(["ollama", "serve"], env=self.environment(self.port), stdout=log, stderr=log)
        # Its log shows that the port is its own.
        while "Listening on" not in self.log.read_text():
            if self.process.poll() is not None:
                raise RuntimeError(f"Ollama has ended: {self.log.read_text()}")
            time.sleep(0.05)

    def __enter__(self) -> "RealOllama":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        self.process.wait()

    def environment(self, port: int) -> dict[str, str]:
        return {"PATH": os.environ["PATH"], "HOME": str(self.folder), "OLLAMA_MODELS": str(self.store),
                "OLLAMA_HOST": f"127.0.0.1:{port}", "OLLAMA_NO_CLOUD": "1"}

    def command(self, port: int, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs Ollama's client against the server at `port`."""
        return subprocess.run(["ollama", *arguments], env=self.environment(port), stdin=subprocess.DEVNULL,
                              capture_output=True, text=True, timeout=600, check=False)

    def create(self, name: str, file: str, *lines: str) -> None:
        """Adds a GGUF file or a hub folder to the store. `name` has a tag."""
        # Ollama would take a missing file for the name of a model to download.
        path = pathlib.Path(file).resolve(strict=True)
        (self.folder / "Modelfile").write_text("\n".join([f"FROM {path}", *lines, ""]))
        done = self.command(self.port, "create", name, "-f", str(self.folder / "Modelfile"))
        if name not in self.names():
            raise RuntimeError(f"ollama create: {done.stderr}")

    def post(self, path: str, body: bytes) -> tuple[int, bytes]:
        """The status and the body of the reply. A request must name no model that the store lacks, except to create it."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=300)
        try:
            connection.request("POST", path, body)
            reply = connection.getresponse()
            return reply.status, reply.read()
        finally:
            connection.close()

    def names(self) -> list[str]:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(self.url + "/api/tags") as reply:
            return [model["name"] for model in json.load(reply)["models"]]
