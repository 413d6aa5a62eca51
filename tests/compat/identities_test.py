"""A key file with `id=`, `disabled` and `role=admin`, which releases since 0.13.0 read, still leads to each account's data."""

import pathlib
import unittest

import tiny_models
from harness import Server, bearer, cli, entries, packed, postdating_environment, restricted, unpacked
from responses_test import create
from stores import disk_store, form_options, left_by

OLD, NEW, LEAVER, ADMIN = "sk-old-secret-of-carol-1", "sk-new-secret-of-carol-2", "sk-secret-of-dave-3", "sk-secret-of-the-admin-4"
FILE = f"{NEW} id={OLD} name=carol\n{LEAVER} name=dave disabled\n{ADMIN} name=it role=admin\n"
PROMPT, STORED_TOKENS = {"prompt": "This prompt fills two blocks of KV.", "cache_salt": "pepper"}, 32
CHATS_HEADER = "X-Kvasir-Chats"  # The page shows only the chats that it has saved under this mark.


def serve(text, *options, env=None):
    keys = pathlib.Path(cli.HOME.name, "identities.keys")
    keys.write_text(text)
    return Server(tiny_models.chat_path(), *options, "--threads", 1, "--ctx", 256, "--kv-memory", "16M", "--kv-type", "int8",
                  "--api-key-file", keys, *form_options("encrypted"), env=env)


def all_enabled(text):
    return text.replace(" disabled", "")


def ask_for_models(server, key):
    return server.request("GET", "/v1/models", None, bearer(key))


def observe():
    with disk_store({}) as (disk, read), serve(all_enabled(FILE), *disk, env=postdating_environment()) as server:
        for key in (NEW, LEAVER):
            server.post("/v1/completions", {**PROMPT, "max_tokens": 1}, bearer(key))
        return {"disk": {"text": FILE, "responses": {"carol": create(server, NEW), "dave": create(server, LEAVER)},
                         "mark": ask_for_models(server, NEW)[1][CHATS_HEADER], "contents": packed(left_by(server, read))}}


class IdentitiesTest(unittest.TestCase):
    def restored(self):
        """Yields each record, and the options of a server."""
        for record in entries("identities", "disk"):
            disk, _ = self.enterContext(disk_store(unpacked(record["contents"])))
            yield record, disk

    def data_of(self, server, key, response):
        """Whether the key reads the response, and the tokens of its saved KV."""
        reply = server.request("GET", f"/v1/responses/{response['id']}", None, bearer(key))[2]
        return restricted(reply, response) == response, server.post("/v1/kv/find", PROMPT, bearer(key))["cached_tokens"]["disk"]

    def test_the_new_secret_has_the_data_and_the_chats_of_its_id(self):
        for record, disk in self.restored():
            with serve(record["text"], *disk) as server:
                self.assertEqual(self.data_of(server, NEW, record["responses"]["carol"]), (True, STORED_TOKENS))
                self.assertEqual(ask_for_models(server, NEW)[1][CHATS_HEADER], record["mark"])
                self.assertEqual([ask_for_models(server, key)[0] for key in (OLD, LEAVER)], [401, 401])

    def test_an_id_gives_the_names_of_a_key_with_its_text(self):
        for record, disk in self.restored():
            with serve(f"{OLD}\n{NEW}\n", *disk) as server:
                self.assertEqual([self.data_of(server, key, record["responses"]["carol"]) for key in (OLD, NEW)],
                                 [(True, STORED_TOKENS), (False, 0)])

    def test_the_admin_erases_the_data_of_the_disabled_key_only(self):
        for record, disk in self.restored():
            with serve(all_enabled(record["text"]), *disk) as server:
                self.assertEqual(self.data_of(server, LEAVER, record["responses"]["dave"]), (True, STORED_TOKENS))
            with serve(record["text"], *disk) as server:
                self.assertEqual(server.post("/v1/kv/clear", {"key": "dave", "all_salts": True}, bearer(ADMIN))["not_reached"], [])
            with serve(all_enabled(record["text"]), *disk) as server:
                self.assertEqual(self.data_of(server, LEAVER, record["responses"]["dave"]), (False, 0))
                self.assertEqual(self.data_of(server, NEW, record["responses"]["carol"]), (True, STORED_TOKENS))


if __name__ == "__main__":
    unittest.main()
