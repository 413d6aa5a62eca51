"""An S3 bucket in memory, on loopback. It checks no signatures; tests/bucket uses real servers."""

import contextlib
import datetime
import hashlib
import http.client
import http.server
import os
import re
import threading
import urllib.parse
from collections.abc import Iterator
from unittest import mock
from xml.sax.saxutils import escape

from harness import cli
from stores import Contents, Store

BUCKET = "recorded"
URL = f"s3://{BUCKET}/kv"
LONG_AGO = "2020-01-01T00:00:00.000Z"  # So a server renews the recorded packs that it uses.


def element(name: str, *children: str) -> str:
    return f"<{name}>{''.join(children)}</{name}>"


def error(code: str) -> bytes:
    return element("Error", element("Code", code)).encode()


class Bucket(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, contents: Contents) -> None:
        super().__init__(("127.0.0.1", 0), Exchange)
        self.lock = threading.Lock()
        self.objects = {key: (data, LONG_AGO) for key, data in contents.items()}

    def handle_error(self, *_) -> None:
        """Servers are killed in the middle of their requests."""

    def read(self) -> Contents:
        with self.lock:
            return {key: data for key, (data, _) in self.objects.items()}

    def listing(self, query: dict[str, str]) -> str:
        prefix, found = query.get("prefix", ""), {}
        for key, (data, date) in self.objects.items():
            if not key.startswith(prefix):
                continue
            if "delimiter" in query and (end := key.find(query["delimiter"], len(prefix)) + 1):
                found[key[:end]] = element("CommonPrefixes", element("Prefix", escape(key[:end])))
            else:
                found[key] = element("Contents", element("Key", escape(key)), element("LastModified", date), element("Size", str(len(data))))
        names = sorted(name for name in found if name > query.get("continuation-token", query.get("start-after", "")))
        page = names[:int(query.get("max-keys", 1000))]
        more = [element("IsTruncated", "true"), element("NextContinuationToken", escape(page[-1]))] if page != names else []
        return element("ListBucketResult", *map(found.get, page), *(more or [element("IsTruncated", "false")]))

    def answer(self, method: str, key: str, query: dict[str, str], headers: http.client.HTTPMessage, body: bytes) -> tuple[int, bytes]:
        now = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.000Z")
        source = urllib.parse.unquote(headers.get("x-amz-copy-source", "")).removeprefix("/").removeprefix(BUCKET + "/")
        if "list-type" in query:
            return 200, self.listing(query).encode()
        if "versioning" in query:
            return 200, element("VersioningConfiguration").encode()
        if not key:
            return 404, error("NoSuchLifecycleConfiguration" if "lifecycle" in query else "NoSuchConfiguration")
        if method == "DELETE":
            self.objects.pop(key, None)
            return 204, b""
        if method == "PUT" and not source:
            self.objects[key] = body, now
            return 200, b""
        if (source or key) not in self.objects:
            return 404, error("NoSuchKey")
        data = self.objects[source or key][0]
        if method == "PUT":
            self.objects[key] = data, now
            return 200, element("CopyObjectResult", element("ETag", hashlib.md5(data).hexdigest()), element("LastModified", now)).encode()
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", headers.get("Range", "")):
            return 206, data[int(wanted[1]):int(wanted[2]) + 1]
        return 200, data


class Exchange(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def answer(self) -> None:
        url, body = urllib.parse.urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        key = urllib.parse.unquote(url.path).removeprefix("/" + BUCKET).removeprefix("/")
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        with self.server.lock:
            status, data = self.server.answer(self.command, key, query, self.headers, body)
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_PUT = do_DELETE = answer

    def log_message(self, *_) -> None:
        pass


def endpoint(port: int) -> contextlib.AbstractContextManager[object]:
    """Sends the servers that start meanwhile to this port on loopback, with dummy credentials."""
    return mock.patch.dict(os.environ, HOME=cli.HOME.name, AWS_ENDPOINT_URL=f"http://127.0.0.1:{port}", AWS_REGION="eu-test-1",
                           AWS_ACCESS_KEY_ID="dummy", AWS_SECRET_ACCESS_KEY="dummy", AWS_EC2_METADATA_DISABLED="true")


@contextlib.contextmanager
def serving(bucket: Bucket) -> Iterator[Bucket]:
    with bucket, endpoint(bucket.server_port):
        threading.Thread(target=bucket.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield bucket
        finally:
            bucket.shutdown()


@contextlib.contextmanager
def bucket_store(contents: Contents) -> Iterator[Store]:
    with serving(Bucket(contents)) as bucket:
        yield ["--kv-remote", URL], bucket.read
