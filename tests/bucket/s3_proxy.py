"""A proxy on loopback that records the requests to an S3 server, and lets a test answer or change them."""

import collections

from support.fault_proxy import HttpProxy, Reply, forward
from support.ports import free_port

Request = collections.namedtuple("Request", "kind path headers")


def kind_of(method, path, headers):
    if method == "GET" and "?" in path:
        return "list" if "list-type=2" in path else "settings"
    return "copy" if "x-amz-copy-source" in headers else method.lower()


class Proxy(HttpProxy):
    """`rule(request, forward)` returns the reply."""

    def __init__(self, target):
        self.target, self.requests = target, []
        self.pass_all()
        super().__init__(self.apply_rule, free_port())

    def pass_all(self):
        self.rule = lambda _, forward: forward()

    def apply_rule(self, sent):
        def whole_reply():
            status, headers, pieces = forward(sent, self.target)
            return Reply(status, {k: v for k, v in headers.items() if k.lower().startswith("x-amz")}, b"".join(pieces))

        self.requests.append(request := Request(kind_of(sent.method, sent.path, sent.headers), sent.path, sent.headers))
        return self.rule(request, whole_reply)

    def take_counts(self):
        """The requests since the last call, by kind. The two checks at a server's start are left out."""
        requests, self.requests = self.requests, []
        return collections.Counter(request.kind for request in requests if request.kind != "settings")
