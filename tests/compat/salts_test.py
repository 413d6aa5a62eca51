"""A clear of all salts finds the KV that a key saved with an earlier release, and leaves that of other keys."""

import contextlib
import pathlib
import unittest

import tiny_models
from harness import Router, Server, bearer, cli, entries, packed, unpacked, wait_until
from stores import FORMS, STORES, form_options, left_by

PROMPT = "One block of text"
SALTS = [("sk-alice", "one"), ("sk-alice", "two"), ("sk-bob", "one"), ("sk-carol", "one"), ("sk-dave", "one")]


@contextlib.contextmanager
def fleet(form, options):
    """Yields the process that each key asks. Only the router knows Carol and Dave, and it has a key of its own."""
    own, routed, engines = (pathlib.Path(cli.HOME.name, name) for name in ("server.keys", "router.keys", "engines"))
    own.write_text('"sk-alice"\n"sk-bob"\n"sk-router"\n')
    routed.write_text('"sk-carol"\n"sk-dave"\n')
    with Server(tiny_models.chat_path(), "--threads", 1, "--ctx", 256, "--kv-memory", "16M", "--kv-type", "int8",
                "--api-key-file", own, *form_options(form), *options) as server:
        engines.write_text(f"{server.url} sk-router\n")
        with Router("--engines", engines, "--api-key-file", routed) as router:
            wait_until(lambda: router.request("GET", "/servers", None, bearer("sk-carol"))[2]["servers"][0]["models"], "the router")
            yield {"sk-alice": server, "sk-bob": server, "sk-carol": router, "sk-dave": router}


def cached_tokens(doors):
    return [doors[key].post("/v1/completions", {"prompt": PROMPT, "max_tokens": 1, "cache_salt": salt}, bearer(key))
            ["usage"]["prompt_tokens_details"]["cached_tokens"] for key, salt in SALTS]


def observe_store(kind, form):
    with STORES[kind]({}) as (options, read), fleet(form, options) as doors:
        cached_tokens(doors)
        return packed(left_by(doors["sk-alice"], read))


def observe():
    return {f"{kind} {form}": observe_store(kind, form) for kind in STORES for form in FORMS}


class SaltsTest(unittest.TestCase):
    def check(self, kind):
        for form in FORMS:
            for contents in map(unpacked, entries("salts", f"{kind} {form}")):
                with self.subTest(form), STORES[kind](contents) as (options, _), fleet(form, options) as doors:
                    # The clears come first, because any request with a salt would tell the server its owner.
                    for key in ("sk-alice", "sk-carol"):
                        doors[key].post("/v1/kv/clear", {"all_salts": True}, bearer(key))
                    self.assertEqual(cached_tokens(doors), [0, 0, 16, 0, 16])

    def test_owners_on_a_disk(self):
        self.check("disk")

    def test_owners_on_a_node(self):
        self.check("node")

    def test_owners_in_redis(self):
        self.check("redis")


if __name__ == "__main__":
    unittest.main()
