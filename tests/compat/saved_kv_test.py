"""The tails and packs that releases since 0.6.0 saved are loaded whole, and their notes lead each clear to its KV.

The clears that they could not deliver are delivered, and `kvasir list` and `rm` know the model of their KV.
"""

import contextlib
import json
import os
import pathlib
import tempfile
import unittest

import memory_bucket
import tiny_models
from harness import Server, bearer, cli, entries, free_port, packed, unpacked, wait_until
from stored_test import digest_of_address
from stores import STORES, blocks_in, disk_store, form_options, left_by, stop

KINDS = STORES | {"bucket": memory_bucket.bucket_store}
# Blocks have the same form in every store, and a store key changes only their names and bytes.
CASES = [("disk", "plain"), ("node", "encrypted"), ("redis", "plain"), ("bucket", "plain"), ("bucket", "encrypted")]
CLIENTS = {"alice": ("sk-alice", None), "salted": ("sk-alice", "pepper"), "bob": ("sk-bob", None), "carol": ("sk-carol", None)}
SHORT = tiny_models.tokens("saved", 21)  # A block and a tail.
LONG = [5] * 273  # Two runs, so a bucket has two folders.
BRANCH = LONG[:32] + SHORT  # It leaves a stored stretch, which takes a further folder.
MODEL_ATTRIBUTE = "user.kvasir.model"


def serve(form, *options, model=None, kv_type="k=int8,v=int4", env=None):
    keys = pathlib.Path(cli.HOME.name, "three.keys")
    keys.write_text('"sk-alice"\n"sk-bob"\n"sk-carol"\n')
    return Server(model or tiny_models.write(tiny_models.two_group_shape()), "--threads", 1, "--ctx", 512, "--kv-memory", "16M",
                  "--kv-type", kv_type, "--api-key-file", keys, *form_options(form), *options, env=env)


def prompts_of(kind, form, client):
    return [LONG, BRANCH] if (kind, form, client) == ("bucket", "plain", "alice") else [SHORT]


def ask(server, client, prompt):
    """The answer, and the number of cached tokens."""
    key, salt = CLIENTS[client]
    reply = server.post("/v1/completions", {"prompt": prompt, "max_tokens": 2, "temperature": 0, "ignore_eos": True,
                                            "logprobs": 0, "cache_salt": salt}, bearer(key))
    return reply["choices"][0]["logprobs"]["token_logprobs"], reply["usage"]["prompt_tokens_details"]["cached_tokens"]


def erasable(kind, contents):
    """The names that a clear removes at once. Other stores drop their notes later."""
    return set(contents if kind == "bucket" else blocks_in(contents))


def digest_with_endpoint(address):
    """What names a bucket in the marks of releases after 0.7.0."""
    endpoint = os.environ["AWS_ENDPOINT_URL"] if address.startswith("s3://") else ""  # The mock bucket has set it.
    return digest_of_address(address)[:8] + digest_of_address(endpoint)[8:]


def observe_clear(kind, form):
    """The files that Alice's clear leaves while the store is down, with STORE or ENDPOINT in place of the digest of its address."""
    port = free_port()
    address = memory_bucket.URL if kind == "bucket" else f"{kind}://127.0.0.1:{port}"
    with memory_bucket.endpoint(port), disk_store({}) as (disk, read), serve(form, *disk, "--kv-remote", address) as server:
        server.post("/v1/kv/clear", {"all_salts": True}, bearer("sk-alice"))
        return packed({name.replace(digest_of_address(address), "STORE").replace(digest_with_endpoint(address), "ENDPOINT"): data
                       for name, data in read().items() if name.startswith("clear-")})


def observe_store(kind, form):
    record, known = {"answers": {}, "kv": {}}, set()
    with KINDS[kind]({}) as (options, read):
        for client in CLIENTS:
            for prompt in prompts_of(kind, form, client):
                with serve(form, *options) as server:
                    record["answers"].setdefault(client, []).append(ask(server, client, prompt)[0])
                    contents = left_by(server, read)
            record["kv"][client] = packed({name: contents[name] for name in erasable(kind, contents) - known})
            known = erasable(kind, contents)
        if kind == "disk":
            record["models"] = {root: os.getxattr(f"{options[1]}/{root}", MODEL_ATTRIBUTE).decode().replace(cli.HOME.name, "/models")
                                for root in sorted({name[:64] for name in known})}
        else:
            record["clear"] = observe_clear(kind, form)
    # responses_test.py has the databases of responses.
    return record | {"rest": packed({name: contents[name] for name in contents.keys() - known if not name.startswith("responses")})}


def observe():
    return {f"{kind} {form}": observe_store(kind, form) for kind, form in CASES}


class SavedKvTest(unittest.TestCase):
    maxDiff = None

    def cases(self, *kinds):
        return [(kind, form, record) for kind, form in CASES if kind in kinds for record in entries("saved_kv", f"{kind} {form}")]

    @contextlib.contextmanager
    def restored(self, kind, form, record):
        """Yields the options of a server."""
        self.names = {client: set(files) for client, files in record["kv"].items()}
        contents = {name: data for files in (record["rest"], *record["kv"].values()) for name, data in unpacked(files).items()}
        with self.subTest(kind=kind, form=form), KINDS[kind](contents) as (options, self.read):
            self.check_has_only(*CLIENTS)
            yield options

    def check_has_only(self, *clients):
        kept = set().union(*(self.names[client] for client in clients))
        erased = set().union(*self.names.values()) - kept
        wait_until(lambda: not erased & self.read().keys(), f"the erasure of all but {clients}")
        self.assertEqual(kept - self.read().keys(), set())

    def check_loads(self, kind, form, record, options):
        with serve(form, *options) as server:
            for client, answers in record["answers"].items():
                for prompt, answer in zip(prompts_of(kind, form, client), answers, strict=True):
                    tokens = (len(prompt) - 1) // 16 * 16 if kind == "bucket" else len(prompt) - 1
                    self.assertEqual(ask(server, client, prompt), (answer, tokens), client)
            stop(server)

    def clear(self, server, key, **fields):
        def places():
            found = server.post("/v1/kv/clear", fields, bearer(key))["not_reached"]
            return not any(place["will_retry"] or "still" in place["reason"] for place in found) and [found]

        self.assertEqual(wait_until(places, "the end of the clear"), [[]])

    def test_prompts_are_loaded_with_their_tails(self):
        for kind, form, record in self.cases(*STORES):
            with self.restored(kind, form, record) as options:
                self.check_loads(kind, form, record, options)

    def test_packs_are_loaded_whole_and_again_after_their_renewal(self):
        for kind, form, record in self.cases("bucket"):
            with self.restored(kind, form, record) as options:
                self.check_loads(kind, form, record, options)
                self.check_loads(kind, form, record, options)

    def test_each_kind_of_clear_erases_its_own_kv_only(self):
        for kind, form, record in self.cases(*KINDS):
            with self.restored(kind, form, record) as options:
                # These two servers have other roots, so only the notes lead them to the KV.
                with serve(form, *options, model=tiny_models.chat_path()) as server:
                    self.clear(server, "sk-bob", all_salts=True, model="chat_64")
                    self.clear(server, "sk-alice", all_salts=True)
                    self.check_has_only("bob", "carol")
                with serve(form, *options, kv_type="f16") as server:
                    self.clear(server, "sk-bob", all_salts=True, model="two_groups")
                    self.check_has_only("carol")
                with serve(form, *options) as server:
                    self.clear(server, "sk-carol")
                    self.check_has_only()

    def test_a_waiting_clear_is_delivered(self):
        for kind, form, record in self.cases("node", "redis", "bucket"):
            with self.restored(kind, form, record) as options:
                orders = {name.replace("STORE", digest_of_address(options[1])).replace("ENDPOINT", digest_with_endpoint(options[1])): data
                          for name, data in unpacked(record["clear"]).items()}
                with disk_store(orders) as (disk, read), serve(form, *disk, *options):
                    wait_until(lambda: not any(name.startswith("clear-") for name in read()), "the delivery")
                    self.check_has_only("bob", "carol")

    def test_list_and_rm_know_the_model(self):
        for kind, form, record in self.cases("disk"):
            with self.restored(kind, form, record) as options, tempfile.TemporaryDirectory() as home:
                try:
                    for root, model in record["models"].items():
                        os.setxattr(f"{options[1]}/{root}", MODEL_ATTRIBUTE, model.encode())
                except OSError:
                    self.skipTest("the temporary folder has no extended attributes")
                environment = cli.clean_environment(HOME=home, XDG_CACHE_HOME=home)
                [listed] = json.loads(cli.kvasir("list", "--json", *options, env=environment).stdout)["kv"]
                self.assertEqual({listed["name"]}, set(record["models"].values()))
                cli.kvasir("rm", "--kv", listed["name"], *options, env=environment).check_returncode()
                self.check_has_only()


if __name__ == "__main__":
    unittest.main()
