"""A bucket in memory, on loopback, with the faults that real servers do not show at will. It checks no signature.

Importing this module turns the lookup of instance metadata off.
"""

import collections
import datetime
import os
import re
import threading
import time
import urllib.parse

from cli_harness import HOME, clean_environment
from support.fault_proxy import HttpProxy, Reply

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

URL = "s3://kv-test/kv"
# `kind` is list, get, put, copy, delete, versioning or lifecycle. `key` is below the prefix; a listing's is its prefix.
Request = collections.namedtuple("Request", "kind key query headers body")
HANG_UP, TRICKLE = Reply(0), Reply(1)  # The second one sends 20 bytes a second, for ever.


def error(status, code):
    return Reply(status, body=f"<Error><Code>{code}</Code><Message>A fault of the test</Message></Error>".encode())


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
        return Reply(200, body=f"<ListBucketResult>{''.join(map(self.entry, page))}{rest}</ListBucketResult>".encode())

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
            return Reply(206, body=body[int(span[1]):int(span[2]) + 1])
        return Reply(200, body=body)

    def put(self, request):
        self.objects[request.key] = request.body, time.time()
        return Reply(200)

    def copy(self, request):
        if request.key not in self.objects:
            return error(404, "NoSuchKey")
        self.objects[request.key] = self.objects[request.key][0], time.time()
        return Reply(200, body=b"<CopyObjectResult/>")

    def delete(self, request):
        self.objects.pop(request.key, None)
        return Reply(204, headers={"x-amz-delete-marker": "true"} if self.is_versioned else {})

    def versioning(self, _):
        return Reply(200, body=f"<VersioningConfiguration>{'<Status>Enabled</Status>' * self.is_versioned}</VersioningConfiguration>".encode())

    def lifecycle(self, _):
        return error(404, "NoSuchLifecycleConfiguration")


def parsed(sent):
    url = urllib.parse.urlsplit(sent.path)
    query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
    key = urllib.parse.unquote(url.path).removeprefix("/kv-test/kv/")
    kind = "copy" if "x-amz-copy-source" in sent.headers else sent.method.lower()
    if "list-type" in query:
        kind, key = "list", query["prefix"].removeprefix("kv/")
    elif query:
        kind, = query
    return Request(kind, key, query, sent.headers, sent.body)


def trickle():
    while True:
        yield b" " * 10
        time.sleep(0.5)


class Front(HttpProxy):
    """One way to a bucket. If `rule(request)` returns a reply, the bucket does not see the request."""

    def __init__(self, bucket):
        self.bucket, self.requests = bucket, []
        self.pass_all()
        super().__init__(self.apply_rule)

    def apply_rule(self, sent):
        request = parsed(sent)
        self.requests.append(request._replace(body=None))
        reply = self.rule(request) or self.bucket.answer(request)
        if reply is TRICKLE:
            return Reply(200, {"Content-Length": 1 << 20}, trickle())
        return None if reply is HANG_UP else reply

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
