"""Stored responses as the turns of a conversation."""

from support.route_harness import key

TEXT = "Quillfeather'); DROP TABLE kvasir_store; -- \\ \0 $1 é"


def turn(server, previous=None, who=None, **fields):
    body = {"model": "red", "input": TEXT, "max_output_tokens": 2, "previous_response_id": previous and previous["id"]}
    return server.post("/v1/responses", {**body, **fields}, key(who))


def status(server, response, method="GET", who=None, query=""):
    return server.request(method, f"/v1/responses/{response['id']}{query}", headers=key(who))[0]
