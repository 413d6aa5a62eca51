"""A bucket in memory, on loopback, with the faults that real servers do not show at will. It checks no signature.

Importing this module turns the lookup of instance metadata off.
"""

import collections
import contextlib
import datetime
import http.server
import os
import re
import threading
import time
import urllib.parse

from cli_harness import HOME, clean_environment

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

URL = "s3://kv-test/kv"
# `kind` is list, get, put, copy, delete, versioning or lifecycle. `key` is below the prefix; a listing's is its prefix.
Request = collections.namedtuple("Request", "kind key query headers body")
Reply = collections.namedtuple("Reply", "status body headers", defaults=(b"", {}))
HANG_UP, TRICKLE = Reply(0), Reply(1)  # The second one sends 20 bytes a second, for ever.


def error(status, code):
    return Reply(status, f"<Error><Code>{code}</Code><Message>A fault of the test</Message></Error>".encode())


def is_pack(request, kind="put"):
    return request.kind == kind and not request.key.startswith("owners/")


class Bucket:
    def __init__(self):
        self.objects = {}  # By key: the bytes, and when they were written.
        self.lock = threading.Lock()
        self.is_versioned = False
        self.page_keys = 1000

    def packs(self):
        with self.lock:
            return sorted(key for key in self.objects if not key.startswith("owners/"))

    def age(self, days):
        with self.lock:
            self.objects = {key: (body, at - days * 86400) for key, (body, at) in self.objects.items()}

    def answer(self, request):
        with self.lock:
            return getattr(self, request.kind)(request)

    def list(self, request):
        names = {key for key in self.objects if key.startswith(request.key)}
        if "delimiter" in request.query:
            names = {name.split("/")[0] + "/" for name in names}
        names = sorted(name for name in names if name > request.query.get("continuation-token", ""))
        page = names[:min(self.page_keys, int(request.query["max-keys"]))]
        rest = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{page[-1]}</NextContinuationToken>" if page != names else ""
        return Reply(200, f"<ListBucketResult>{''.join(map(self.entry, page))}{rest}</ListBucketResult>".encode())

    def entry(self, name):
        if name.endswith("/"):
            return f"<CommonPrefixes><Prefix>kv/{name}</Prefix></CommonPrefixes>"
        written = datetime.datetime.fromtimestamp(self.objects[name][1], datetime.UTC).isoformat()
        return f"<Contents><Key>kv/{name}</Key><LastModified>{written}</LastModified></Contents>"

    def get(self, request):
        if request.key not in self.objects:
            return error(404, "NoSuchKey")
        body = self.objects[request.key][0]
        if span := re.fullmatch(r"bytes=(\d+)-(\d+)", request.headers.get("Range", "")):
            return Reply(206, body[int(span[1]):int(span[2]) + 1])
        return Reply(200, body)

    def put(self, request):
        self.objects[request.key] = request.body, time.time()
        return Reply(200)

    def copy(self, request):
        if request.key not in self.objects:
            return error(404, "NoSuchKey")
        self.objects[request.key] = self.objects[request.key][0], time.time()
        return Reply(200, b"<CopyObjectResult/>")

    def delete(self, request):
        self.objects.pop(request.key, None)
        return Reply(204, headers={"x-amz-delete-marker": "true"} if self.is_versioned else {})

    def versioning(self, _):
        return Reply(200, f"<VersioningConfiguration>{'<Status>Enabled</Status>' * self.is_versioned}</VersioningConfiguration>".encode())

    def lifecycle(self, _):
        return error(404, "NoSuchLifecycleConfiguration")


class Exchange(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def read_request(self):
        url = urllib.parse.urlsplit(self.path)
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        key = urllib.parse.unquote(url.path).removeprefix("/kv-test/kv/")
        kind = "copy" if "x-amz-copy-source" in self.headers else self.command.lower()
        if "list-type" in query:
            kind, key = "list", query["prefix"].removeprefix("kv/")
        elif query:
            kind, = query
        length = int(self.headers.get("Content-Length", 0))
        if len(body := self.rfile.read(length)) < length:
            raise ConnectionError
        return Request(kind, key, query, self.headers, body)

    def serve(self):
        front, request = self.server, self.read_request()
        front.requests.append(request._replace(body=None))
        reply = front.rule(request) or front.bucket.answer(request)
        self.close_connection = reply in (HANG_UP, TRICKLE)
        if reply is HANG_UP:
            return
        self.send_response(200 if reply is TRICKLE else reply.status)
        for name, value in {**reply.headers, "Content-Length": 1 << 20 if reply is TRICKLE else len(reply.body)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply.body)
        if reply is TRICKLE:
            with contextlib.suppress(OSError):
                while True:
                    self.wfile.write(b" " * 10)
                    time.sleep(0.5)

    do_GET = do_PUT = do_DELETE = serve

    def log_message(self, *_):
        pass


class Front(http.server.ThreadingHTTPServer):
    """One way to a bucket. If `rule(request)` returns a reply, the bucket does not see the request."""

    request_queue_size = 128
    block_on_close = False

    def __init__(self, bucket):
        super().__init__(("127.0.0.1", 0), Exchange)
        self.bucket, self.requests, self.url = bucket, [], f"http://127.0.0.1:{self.server_address[1]}"
        self.pass_all()
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def handle_error(self, *_):
        """Servers are killed in the middle of their requests."""

    def pass_all(self):
        self.rule = lambda _: None

    def environment(self, **changes):
        """For a Kvasir that uses this front. An empty value counts as no variable."""
        return clean_environment(**{"HOME": HOME.name, "AWS_ENDPOINT_URL": self.url, "AWS_ACCESS_KEY_ID": "dummy-id",
                                    "AWS_SECRET_ACCESS_KEY": "dummy-secret", **changes})

    def take_counts(self):
        """The requests since the last call, by kind."""
        requests, self.requests = self.requests, []
        return collections.Counter(request.kind for request in requests)
