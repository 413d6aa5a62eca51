"""Reading the metrics of models and keys."""

import urllib.request

from support.route_harness import key


def states_of(server, who=None):
    return {model["id"]: model["status"]["value"] for model in server.request("GET", "/v1/models", None, key(who))[2]["data"]}


def scrape(port):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as reply:
        return reply.read().decode()
