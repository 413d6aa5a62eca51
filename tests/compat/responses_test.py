"""Responses that earlier releases stored can be read, continued and erased, in every store, plain or encrypted.

Those in nodes and Redis are imported first. The API is the judge, so a server may convert them to another format. They are postdated and therefore never expire.
"""

import contextlib
import pathlib
import unittest

import tiny_models
from harness import Server, bearer, cli, entries, packed, postdating_environment, restricted, unpacked, wait_until
from stores import FORMS, STORES, blocks_in, disk_store, form_options, left_by, run_import, stop

ALICE, BOB = "sk-alice", "sk-bob"
KV_TYPES = {"plain": "f16", "encrypted": "int8"}
# By name: key, salt, previous response and input.
RESPONSES = {"first": (ALICE, "", None, "Grüße"), "second": (ALICE, "", "first", "A secret."),
             "third": (ALICE, "", "second", "Why?"), "salted": (ALICE, "pepper", None, "Salt"),
             "bob's": (BOB, "", None, "Mine")}
METADATA = {"second": dict.fromkeys("abc", "A secret. " * 50)}  # This response takes several blocks.


def serve(form, *options, env=None):
    keys = pathlib.Path(cli.HOME.name, "two.keys")
    keys.write_text(f'"{ALICE}"\n"{BOB}"\n')
    return Server(tiny_models.chat_path(), *options, "--threads", 1, "--ctx", 256, "--kv-memory", "16M", "--kv-type",
                  KV_TYPES[form], "--api-key-file", keys, *form_options(form), env=env)


def create(server, key=ALICE, **fields):
    body = {"input": "More", "max_output_tokens": 4, "temperature": 0, **fields}
    return server.request("POST", "/v1/responses", body, bearer(key))[2]


def sequels(server, responses):
    """The prompt's length and the answer for two more turns of the chain, and for a reference to one of its items."""
    fourth = create(server, previous_response_id=responses["third"]["id"], max_output_tokens=16)
    assert "id" in fourth, fourth
    items = [{"role": "user", "content": "See"}, {"type": "item_reference", "id": responses["second"]["output"][0]["id"]},
             {"role": "user", "content": "Well?"}]
    return [[reply["usage"]["input_tokens"], reply["output"][0]["content"][0]["text"]]
            for reply in (fourth, create(server, previous_response_id=fourth["id"]), create(server, input=items))]


def observe_store(kind, form):
    responses = {}
    with STORES[kind]({}) as (options, read):
        with serve(form, *options, env=postdating_environment()) as server:
            for name, (key, salt, previous, text) in RESPONSES.items():
                responses[name] = create(server, key, input=text, cache_salt=salt or None, metadata=METADATA.get(name),
                                         previous_response_id=previous and responses[previous]["id"])
            contents = left_by(server, read)
        with serve(form, *options) as server:
            return {"responses": responses, "sequels": sequels(server, responses), "store": packed(contents)}


def observe():
    return {f"{kind} {form}": observe_store(kind, form) for kind in ["disk"] for form in FORMS}


class ResponsesTest(unittest.TestCase):
    maxDiff = None

    @contextlib.contextmanager
    def restored(self, kind, form, record):
        """Yields the options of a server, and a function that reads its store."""
        self.responses, contents = record["responses"], unpacked(record["store"])
        with self.subTest(kind=kind, form=form), disk_store({}) as ((_, folder), read_imported):
            place = [] if kind == "disk" else ["--responses", folder]
            with STORES[kind](contents, lambda source, _: run_import(form, source, *place, "--remove")) as (options, read):
                yield options + place, lambda: read() | {f"imported/{name}": data for name, data in read_imported().items()}

    def cases(self, kinds=STORES):
        return [(kind, form, record) for kind in kinds for form in FORMS for record in entries("responses", f"{kind} {form}")]

    def send(self, server, method, name, key=None):
        owner, salt, *_ = RESPONSES[name]
        path = f"/v1/responses/{self.responses[name]['id']}" + (f"?cache_salt={salt}" if salt else "")
        return server.request(method, path, None, bearer(key or owner))

    def check_has_only(self, server, *names):
        for name, recorded in self.responses.items():
            status, _, reply = self.send(server, "GET", name)
            self.assertEqual(status, 200 if name in names else 404, name)
            if name in names:
                self.assertEqual(restricted(reply, recorded), recorded)

    def clear(self, server, key):
        """The other key's KV is there too, and nothing that the release has noted tells whose it is."""
        places = server.post("/v1/kv/clear", {"all_salts": True}, bearer(key))["not_reached"]
        self.assertEqual([place for place in places if "whose key is unknown" not in place["reason"]], [])

    def test_their_owner_reads_continues_and_clears_them(self):
        for kind, form, record in self.cases():
            with self.restored(kind, form, record) as (options, read), serve(form, *options) as server:
                self.assertEqual([self.send(server, method, "first", BOB)[0] for method in ("GET", "DELETE")], [404, 404])
                self.assertEqual(sequels(server, self.responses), record["sequels"])
                self.check_has_only(server, *RESPONSES)
                self.clear(server, ALICE)
                self.check_has_only(server, "bob's")
                self.clear(server, BOB)
                blocks = blocks_in(unpacked(record["store"]))
                wait_until(lambda: not blocks.items() & read().items(), "the erasure of the recorded blocks")

    def test_erasing_needs_no_earlier_read_and_outlasts_a_restart(self):
        for kind, form, record in self.cases():
            with self.restored(kind, form, record) as (options, read):
                with serve(form, *options) as server:
                    self.assertEqual(self.send(server, "DELETE", "second")[0], 200)
                    self.clear(server, BOB)
                    stop(server)
                with serve(form, *options) as server:
                    wait_until(lambda: b"A secret." not in b"".join(read().values()), "the erasure of the text")
                    self.assertEqual([self.send(server, "GET", name)[0] for name in ("first", "second", "bob's")], [200, 404, 404])
                    refusal = create(server, previous_response_id=self.responses["third"]["id"])
                    self.assertEqual(refusal["error"]["code"], "previous_response_not_found")
                    self.clear(server, ALICE)
                    self.check_has_only(server)

    def test_a_server_of_several_models_has_them_too(self):
        for kind, form, record in self.cases(["disk"]):
            with self.restored(kind, form, record) as (options, _), serve(form, tiny_models.chat_path(32), *options) as server:
                self.check_has_only(server, *RESPONSES)
                self.assertEqual(sequels(server, self.responses), record["sequels"])
                self.clear(server, ALICE)
                self.check_has_only(server, "bob's")
                stop(server)


if __name__ == "__main__":
    unittest.main()
