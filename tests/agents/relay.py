"""Stands between an agent and the server: adds the logit bias that chooses each answer, and records the requests."""

import dataclasses
import json

from support.fault_proxy import HttpProxy, forward

GENERATING = ("/v1/messages", "/v1/responses", "/v1/chat/completions")


@dataclasses.dataclass
class Exchange:
    answer: str  # A key of the biases.
    request: dict
    status: int
    id: str


class Relay(HttpProxy):
    """choose(request) names the answer, or returns None to break the connection. Replies pass unchanged, as they arrive."""

    def __init__(self, server_port, biases, choose):
        self.target, self.biases, self.choose = server_port, biases, choose
        self.exchanges = []
        super().__init__(self.steer)

    def steer(self, request):
        if request.method != "POST" or request.path.partition("?")[0] not in GENERATING:
            return forward(request, self.target)
        fields = json.loads(request.body)
        if (answer := self.choose(fields)) is None:
            return None
        reply = forward(request._replace(body=json.dumps({**fields, "logit_bias": self.biases[answer]}).encode()), self.target)
        self.exchanges.append(Exchange(answer, fields, reply.status, reply.headers["X-Request-Id"]))
        return reply
