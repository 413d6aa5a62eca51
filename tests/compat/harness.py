"""What the tests of earlier releases share: their records, and the harness of the end-to-end tests."""

import base64
import hashlib
import json
import os
import pathlib
import sys
import zlib
from typing import Any

HERE = pathlib.Path(__file__).resolve().parent
sys.path += [str(HERE.parent / "e2e"), str(HERE.parent.parent / "tools")]

import cli_harness as cli  # noqa: E402
from cli_harness import wait_until  # noqa: E402
from server_harness import Router, Server, Stream, is_idle  # noqa: E402
from support import fault_proxy  # noqa: E402
from support.cluster import Process  # noqa: E402
from support.models import (adapter_folder, decision_folders, encoder_folders, family_folder,  # noqa: E402
                            image_folder, narrow_files, quantized_folders, vector_folders)
from support.ports import free_port  # noqa: E402
from support.postgres_harness import Postgres  # noqa: E402
from support.stores import Etcd, Node, Redis  # noqa: E402
import gguf_file  # noqa: E402
import hybrid_model  # noqa: E402
import scripted_model as gguf  # noqa: E402

__all__ = ["Etcd", "Node", "Postgres", "Process", "Redis", "Router", "Server", "Stream", "adapter_folder", "cli",
           "decision_folders", "encoder_folders", "family_folder", "fault_proxy", "free_port", "gguf", "gguf_file", "hybrid_model",
           "image_folder", "is_idle", "narrow_files", "quantized_folders", "vector_folders", "wait_until"]


def records(part):
    """{release: its record of `part`}. record.py writes them, without the entries that another release has alike."""
    found = {path.parent.name: json.loads(path.read_text()) for path in sorted(HERE.glob(f"releases/*/{part}.json"))}
    assert found, f"no release has a record of {part}"
    return found


def entries(part, key):
    """Each value that some release has recorded under the key."""
    found = [record[key] for record in records(part).values() if key in record]
    assert found, f"no record of {part} has {key}"
    return found


def restricted(value: Any, recorded: Any) -> Any:
    """The JSON value without the members that the recorded one lacks, because a later release may add fields."""
    if isinstance(value, dict) and isinstance(recorded, dict):
        return {key: restricted(item, recorded[key]) for key, item in value.items() if key in recorded}
    if isinstance(value, list) and isinstance(recorded, list) and len(value) == len(recorded):
        return list(map(restricted, value, recorded))
    return value


def bearer(key: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {key}"}


def postdating_environment() -> dict[str, str]:
    """Sets a server's calendar 70 years ahead, so that the responses in a record do not expire. Only for recording."""
    found = pathlib.Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    library = os.environ.get("KVASIR_LIBFAKETIME") or next(found, "")
    assert os.path.exists(library), "install the package libfaketime, or name its library in KVASIR_LIBFAKETIME"
    return cli.clean_environment(LD_PRELOAD=str(library), FAKETIME="+70y", FAKETIME_DONT_FAKE_MONOTONIC="1",
                                 FAKETIME_FORCE_MONOTONIC_FIX="0")


def digest(data):
    return hashlib.sha256(data).hexdigest()[:16]


def packed(files):
    return {name: base64.b64encode(zlib.compress(data)).decode() for name, data in sorted(files.items())}


def unpacked(files):
    return {name: zlib.decompress(base64.b64decode(text)) for name, text in files.items()}


def block_files(folder):
    """{"ROOT/NAME": bytes} of the complete blocks in a folder of KV."""
    return {f"{path.parent.name}/{path.name}": path.read_bytes() for path in sorted(pathlib.Path(folder).glob("*/*"))
            if len(path.name) == 64}
