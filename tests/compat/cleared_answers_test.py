"""The clears that releases since 0.7.0 noted on their disk still stop a router from continuing an earlier answer."""

import datetime
import time
import unittest

from harness import bearer, entries, packed, postdating_environment, unpacked
from saved_kv_test import CLIENTS, SHORT, serve
from stores import disk_store

FILE = "answer-clears"
CREATED, CLEARED = 2010, 2020  # The years to which the recording sets the calendar.


def status_of(server, client, began=None):
    """Asks as a router. With `began`, the request is the retry of an answer from that year."""
    key, salt = CLIENTS[client]
    headers = bearer(key) | {"X-Kvasir-Router": "0"}
    if began:
        headers["X-Kvasir-Retry"] = str(int(1e6 * (time.time() - datetime.datetime(began, 1, 1).timestamp())))
    return server.request("POST", "/v1/completions", {"prompt": SHORT, "max_tokens": 1, "cache_salt": salt}, headers)[0]


def observe():
    def in_year(year):
        return postdating_environment() | {"FAKETIME": f"@{year}-01-01 00:00:00"}

    with disk_store({}) as (options, read):
        with serve("plain", *options, env=in_year(CREATED)) as server:
            assert status_of(server, "alice") == 200
        with serve("plain", *options, env=in_year(CLEARED)) as server:
            server.post("/v1/kv/clear", {"cache_salt": "pepper"}, bearer("sk-alice"))
            server.post("/v1/kv/clear", {"all_salts": True}, bearer("sk-bob"))
        return {"disk": packed({FILE: read()[FILE]})}


class ClearedAnswersTest(unittest.TestCase):
    def test_only_answers_from_before_their_clear_or_the_file_are_refused(self):
        for files in entries("cleared_answers", "disk"):
            with disk_store(unpacked(files)) as (options, _), serve("plain", *options) as server:
                for began, refused in ((CREATED - 1, CLIENTS), (CLEARED - 1, ("salted", "bob")), (CLEARED + 1, ())):
                    self.assertEqual({client: status_of(server, client, began) for client in CLIENTS},
                                     {client: 400 if client in refused else 200 for client in CLIENTS}, began)


if __name__ == "__main__":
    unittest.main()
