"""Real S3 servers on loopback, with dummy credentials and without telemetry, and boto3 as their client.

Importing this module removes the AWS_* variables from the process, and gives it an empty home folder.
"""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "e2e"))
from cli_harness import HOME, clean_environment, wait_until
from support.launcher import Service, listens
from support.ports import free_port

os.environ["XDG_CACHE_HOME"] = os.path.expanduser("~/.cache")  # Downloaded models are still found.
PROGRAMS = pathlib.Path("~/.cache/kvasir/programs").expanduser()  # tools/with_programs.sh installs them there.
os.environ.update(HOME=HOME.name, AWS_EC2_METADATA_DISABLED="true")

import boto3  # noqa: E402
import botocore.config  # noqa: E402
import botocore.exceptions  # noqa: E402

KEY_ID, SECRET, REGION = "GK" + "0d" * 12, "5e" * 32, "eu-test-1"  # Garage demands these forms.
PROGRAM_OF = {"seaweedfs": "weed", "garage": "garage", "minio-server": "minio"}


def program_of(package: str) -> str | None:
    return shutil.which(PROGRAM_OF[package], path=f"{PROGRAMS}/{package}/bin:{os.environ['PATH']}")


def aws_environment(port: int, **changes: str) -> dict[str, str]:
    """For a Kvasir whose endpoint is that port. An empty value counts as no variable."""
    return {**clean_environment(), "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}", "AWS_REGION": REGION,
            "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET, **changes}


def client_of(port: int) -> Any:
    config = botocore.config.Config(signature_version="s3v4", s3={"addressing_style": "path"}, retries={"total_max_attempts": 1},
                                    request_checksum_calculation="when_required", response_checksum_validation="when_required")
    return boto3.client("s3", endpoint_url=f"http://127.0.0.1:{port}", region_name=REGION, config=config,
                        aws_access_key_id=KEY_ID, aws_secret_access_key=SECRET)


def keys_of(client: Any, bucket: str, prefix: str) -> list[str]:
    pages = client.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix)
    return [each["Key"] for page in pages for each in page.get("Contents", [])]


def seaweedfs_arguments(folder: pathlib.Path, port: int) -> list[str]:
    owner = {"name": "test", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [owner]}))
    ports = [f"-{part}.port{kind}={free_port()}" for part in ("master", "volume", "filer") for kind in ("", ".grpc")]
    return ["server", "-master.telemetry=false", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-dir={folder}", *ports,
            "-master.peers=none", "-master.volumeSizeLimitMB=1000", "-volume.max=100", "-volume.minFreeSpace=0",
            "-s3", f"-s3.port={port}", f"-s3.port.grpc={free_port()}", "-s3.port.iceberg=0", f"-s3.config={folder}/s3.json",
            f"-s3.localSocket={folder}/s3.sock", f"-filer.localSocket={folder}/filer.sock"]


def garage_arguments(folder: pathlib.Path, port: int) -> list[str]:
    (folder / "garage.toml").write_text(
        f'metadata_dir = "{folder}/meta"\ndata_dir = "{folder}/data"\nreplication_factor = 1\ncompression_level = "none"\n'
        f'rpc_bind_addr = "127.0.0.1:{(rpc := free_port())}"\nrpc_public_addr = "127.0.0.1:{rpc}"\nrpc_secret = "{"7a" * 32}"\n'
        f'[s3_api]\ns3_region = "{REGION}"\napi_bind_addr = "127.0.0.1:{port}"\n')
    return ["server"]


def set_up_garage(program: str, environment: dict[str, str]) -> None:
    def run(*words: str) -> str:
        return subprocess.run([program, *words], env=environment, check=True, capture_output=True, text=True).stdout

    run("layout", "assign", "--zone=test", "--capacity=10G", run("node", "id", "--quiet").split("@")[0])
    run("layout", "apply", "--version=1")
    run("key", "import", "--yes", KEY_ID, SECRET)
    run("key", "allow", "--create-bucket", KEY_ID)


def takes_writes(client: Any) -> bool:
    """For some seconds after its first write, SeaweedFS adds no volume. A second bucket needs one, and so waits for that."""
    try:
        for name in ("kv-test", "kv-second"):
            if name not in [bucket["Name"] for bucket in client.list_buckets()["Buckets"]]:
                client.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": REGION})
            client.put_object(Bucket=name, Key="ready", Body=bytes(100_000))
    except botocore.exceptions.ClientError:
        return False
    return True


@contextlib.contextmanager
def s3_server(package: str) -> Iterator[int]:
    """Yields the port of a server that has the bucket kv-test."""
    program, port = program_of(package), free_port()
    assert program is not None, f"{package} is not installed; tools/with_programs.sh {package} -- true installs it"
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        environment = {"HOME": HOME.name, "AWS_EC2_METADATA_DISABLED": "true", "GARAGE_CONFIG_FILE": f"{folder}/garage.toml",
                       "MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_SITE_REGION": REGION,
                       "MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off"}
        arguments = (seaweedfs_arguments(folder, port) if package == "seaweedfs" else
                     garage_arguments(folder, port) if package == "garage" else
                     ["server", "--quiet", f"--address=127.0.0.1:{port}", f"{folder}/data"])
        with Service([program, *arguments], env=environment, cwd=folder) as server:
            server.wait_for(lambda: listens(port), "its port")
            if package == "garage":
                set_up_garage(program, environment)
            client = client_of(port)
            wait_until(lambda: takes_writes(client), f"a bucket in {package}")
            yield port
