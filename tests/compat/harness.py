"""What the tests of earlier releases share: their records, and the harness of the end-to-end tests."""

import json
import pathlib
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path += [str(HERE.parent / "e2e"), str(HERE.parent.parent / "tools")]

import cli_harness as cli  # noqa: E402
import scripted_model as gguf  # noqa: E402
from cli_harness import wait_until  # noqa: E402
from cluster_test import Etcd  # noqa: E402
from kv_node_test import Node  # noqa: E402
from kv_remote_test import Redis  # noqa: E402
from ports import free_port  # noqa: E402
from server_harness import Router, Server  # noqa: E402

__all__ = ["Etcd", "Node", "Redis", "Router", "Server", "cli", "free_port", "gguf", "wait_until"]


def records(part):
    """{release: its record of `part`}. record.py writes them."""
    found = {path.parent.name: json.loads(path.read_text()) for path in sorted(HERE.glob(f"releases/*/{part}.json"))}
    assert found, f"no release has a record of {part}"
    return found


def block_files(folder):
    """{"ROOT/NAME": bytes} of the complete blocks in a folder of KV."""
    return {f"{path.parent.name}/{path.name}": path.read_bytes() for path in sorted(pathlib.Path(folder).glob("*/*"))
            if len(path.name) == 64}
