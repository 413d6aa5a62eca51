"""A key file of an earlier release gives the same keys, names and limits, at a server and at a router.

A short key without a digit needs quotes. A file that lacks them is refused with that step."""

import pathlib
import unittest

import tiny_models
from harness import Router, Server, bearer, cli, entries, wait_until
from support.key_files import with_quoted_keys

FILE = """# The team
sk-plain
sk-named name=alice  # max-requests=1
sk-both name=bob max-requests=4 tokens-per-minute=20000\r
"sk with blanks"\tmax-requests=2 name=carol

sk-hash#and= tokens-per-minute=30000
sk-spent name=dave tokens-per-minute=1
# sk-revoked name=eve
"""
KEYS = ["sk-plain", "sk-named", "sk-both", "sk with blanks", "sk-hash#and=", "sk-spent", "sk-revoked", "sk-hash", "alice"]
BODY = {"prompt": "a" * 200, "max_tokens": 1}  # It uses up one token a minute for hours.


def treatment(process, key):
    """The status and the limits of the key's second request, and its name in the log."""
    request_id = key.encode().hex()
    process.request("POST", "/v1/completions", BODY, {**bearer(key), "X-Request-Id": request_id})
    name = process.log_of(request_id).get("key")
    status, headers, _ = process.request("POST", "/v1/completions", BODY, bearer(key))
    return {"status": status, "name": name, "retry": "Retry-After" in headers,
            "limits": [headers[f"X-RateLimit-Limit-{unit}"] for unit in ("Requests", "Tokens")]}


def file_with(text):
    file = pathlib.Path(cli.HOME.name, "recorded.keys")
    file.write_bytes(text.encode())
    return file


def observe_file(text, keys):
    file = file_with(with_quoted_keys(text))
    model = tiny_models.chat_path(), "--threads", 1, "--ctx", 256, "--kv-memory", "16M"
    with (Server(*model, "--api-key-file", file) as server, Server(*model) as behind,
          Router(behind.url, "--api-key-file", file) as router):
        wait_until(lambda: router.request("GET", "/ready")[0] == 200, "the router")
        return {"text": text, "server": {key: treatment(server, key) for key in keys},
                "router": {key: treatment(router, key) for key in keys}}


def observe():
    return {"file": observe_file(FILE, KEYS)}


class KeysTest(cli.ProgramTest):
    maxDiff = None

    def test_each_key_keeps_its_name_and_limits(self):
        for record in entries("keys", "file"):
            self.assertEqual(observe_file(record["text"], record["server"]), record)

    def test_a_short_key_without_quotes_is_refused_with_the_upgrade_step(self):
        for record in entries("keys", "file"):
            error = self.fails("route", "http://127.0.0.1:1", "--api-key-file", str(file_with(record["text"])),
                               says=("recorded.keys:2:", "put it in quotes"))
            self.assertNotIn("sk-", error.replace(cli.HOME.name, ""))


if __name__ == "__main__":
    unittest.main()
