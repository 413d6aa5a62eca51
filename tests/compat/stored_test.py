"""KV that earlier releases saved on a disk, on a node or in Redis is used, and their keys in etcd are understood.

The clears that they could not deliver are delivered.
"""

import base64
import hashlib
import json
import pathlib
import re
import tempfile
import unittest

import tiny_models
from harness import Etcd, Process, Router, Server, cli, entries, free_port, hybrid_model, packed, unpacked, wait_until
from stores import FORMS, STORES, blocks_in, disk_store, form_options, node_store

PROMPT = tiny_models.tokens("stored", 49)
STORED_TOKENS = 48
# A family for each kind of KV that slow_shape lacks: a state in several pieces, the inputs of a convolution, latent
# attention, windows that several layers share, looped layers, and the keys of sparse attention.
KINDS = ("qwen35", "lfm2", "deepseek_v3", "gemma4_e", "inkling2_loop", "qwen4_exp")
KIND_TOKENS = 16


def serve(form, *options):
    return Server(tiny_models.write(tiny_models.slow_shape()), "--threads", 1, "--ctx", 256, "--kv-memory", "16M",
                  "--kv-type", "int8", *form_options(form), *options)


def serve_family(name, *options):
    model = tiny_models.hybrid_path(name) if name in hybrid_model.ARCHITECTURES else tiny_models.family_path(name)
    return Server(model, "--threads", 1, "--ctx", 256, "--kv-memory", "16M", *options)


def ask(server, prompt=PROMPT):
    """The answer, and how many tokens came from stores."""
    reply = server.complete(prompt, max_tokens=3, ignore_eos=True, logprobs=0, return_token_ids=True, kvasir=True)
    choice, cached = reply["choices"][0], reply["kvasir"]["cached_tokens"]
    return [choice["token_ids"], choice["logprobs"]["token_logprobs"]], cached["disk"] + cached["remote"]


def tokens_in_stores(server, prompt=PROMPT):
    cached = server.post("/v1/kv/find", {"prompt": prompt})["cached_tokens"]
    return cached["disk"] + cached["remote"]


def etcd_keys(etcd):
    listed = json.loads(etcd.ctl("get", "--prefix", "kvasir/", "-w", "json")).get("kvs", [])
    return {base64.b64decode(entry["key"]).decode(): base64.b64decode(entry.get("value", "")).decode() for entry in listed}


def observe_etcd():
    """The keys of a cluster with one node and one server, with PORT in place of every port."""
    command = [cli.BINARY, "store", "--listen", f"127.0.0.1:{free_port()}", "--weight", "2", "--etcd"]
    with Etcd() as etcd, Process(cli.HOME.name, "node", [*command, etcd.url], ready=""), serve("plain", "--etcd", etcd.url):
        wait_until(lambda: {"engines", "map", "nodes"} <= {key.split("/")[1] for key in etcd_keys(etcd)}, "keys")
        return json.loads(re.sub(r"(?<=127\.0\.0\.1:)\d+", "PORT", json.dumps(etcd_keys(etcd))))


def observe_kind(name):
    prompt = PROMPT[:KIND_TOKENS + 1]
    with disk_store({}) as (options, read), serve_family(name, *options) as server:
        answer = ask(server, prompt)[0]
        wait_until(lambda: tokens_in_stores(server, prompt) == KIND_TOKENS, "saved KV")
        return {"answer": answer, "blocks": packed(blocks_in(read()))}


def digest_of_address(address):
    return hashlib.sha256(address.encode()).hexdigest()[:16]


def observe_clear(scheme, form):
    """The files that a clear leaves while its store is down, with STORE in place of the digest of the store's address."""
    address = f"{scheme}://127.0.0.1:{free_port()}"
    with tempfile.TemporaryDirectory() as disk, serve(form, "--kv-disk", disk, "--kv-remote", address) as server:
        server.post("/v1/kv/clear", {})
        orders = pathlib.Path(disk).glob(f"clear-{digest_of_address(address)}-*")
        return packed({order.name.replace(digest_of_address(address), "STORE"): order.read_bytes() for order in orders})


def observe():
    record = {"etcd": observe_etcd(), **{f"family {name}": observe_kind(name) for name in KINDS},
              **{f"clear {kind} {form}": observe_clear(kind, form) for kind in ("node", "redis") for form in FORMS}}
    for kind, store in STORES.items():
        for form in FORMS:
            with store({}) as (options, read), serve(form, *options) as server:
                record["answer"] = ask(server)[0]
                wait_until(lambda: tokens_in_stores(server) == STORED_TOKENS, "saved KV")
                # Three blocks of the full layer, and the two that the window reaches.
                wait_until(lambda: len(blocks_in(read())) >= 5, "blocks")
                record[f"{kind} {form}"] = packed(blocks_in(read()))
    return record


class StoredTest(unittest.TestCase):
    [ANSWER] = entries("stored", "answer")

    def check_loads(self, form, *options):
        with serve(form, *options) as server:
            wait_until(lambda: tokens_in_stores(server) == STORED_TOKENS, "the recorded KV")
            self.assertEqual(ask(server), (self.ANSWER, STORED_TOKENS))

    def check(self, kind):
        for form in FORMS:
            for blocks in map(unpacked, entries("stored", f"{kind} {form}")):
                with self.subTest(form=form), STORES[kind](blocks) as (options, read):
                    self.check_loads(form, *options)
                    # A rejected block would be written again, and an encrypted one would then have another nonce.
                    self.assertLessEqual(blocks.items(), read().items())

    def test_kv_on_a_disk(self):
        self.check("disk")

    def test_kv_on_a_node(self):
        self.check("node")

    def test_kv_in_redis(self):
        self.check("redis")

    def test_states_latent_kv_and_shared_windows(self):
        prompt = PROMPT[:KIND_TOKENS + 1]
        for name in KINDS:
            for entry in entries("stored", f"family {name}"):
                with (self.subTest(name), disk_store(unpacked(entry["blocks"])) as (options, _),
                      serve_family(name, *options) as server):
                    wait_until(lambda: tokens_in_stores(server, prompt) == KIND_TOKENS, "the recorded KV")
                    self.assertEqual(ask(server, prompt), (entry["answer"], KIND_TOKENS))

    def check_clear(self, kind, form, orders):
        blocks = unpacked(entries("stored", f"{kind} {form}")[0])
        with STORES[kind](blocks) as (options, read), tempfile.TemporaryDirectory() as disk:
            self.assertEqual(blocks_in(read()), blocks)
            for name, data in orders.items():
                pathlib.Path(disk, name.replace("STORE", digest_of_address(options[1]))).write_bytes(data)
            with serve(form, "--kv-disk", disk, *options) as server:
                self.assertEqual(tokens_in_stores(server), 0)
                wait_until(lambda: not blocks_in(read()) and not any(pathlib.Path(disk).glob("clear-*")), "the clear")

    def test_a_waiting_clear_is_delivered(self):
        for kind in ("node", "redis"):
            for form in FORMS:
                for orders in entries("stored", f"clear {kind} {form}"):
                    with self.subTest(kind=kind, form=form):
                        self.check_clear(kind, form, unpacked(orders))

    def test_encrypted_kv_is_not_found_without_the_key(self):
        blocks = unpacked(entries("stored", "disk encrypted")[0])
        with disk_store(blocks) as (options, _), serve("plain", *options) as server:
            self.assertEqual(ask(server), (self.ANSWER, 0))

    def test_etcd_gets_the_keys_and_fields_that_earlier_releases_read(self):
        written = observe_etcd()
        for keys in entries("stored", "etcd"):
            for key, value in keys.items():
                self.assertIn(key, written)
                if value:
                    self.assertLessEqual(json.loads(value).items(), json.loads(written[key]).items(), key)

    def test_nodes_and_servers_are_found_by_the_keys_of_earlier_releases(self):
        blocks = unpacked(entries("stored", "node plain")[0])
        for keys in entries("stored", "etcd"):
            with Etcd() as etcd, node_store(blocks) as (options, _), serve("plain") as server:
                for key, value in keys.items():
                    port = str(server.port) if "engines" in key else options[1].rsplit(":", 1)[1]
                    etcd.ctl("put", key.replace("PORT", port), value.replace("PORT", port))
                self.check_loads("plain", "--kv-remote", etcd.url)
                with Router("--etcd", etcd.url) as router:
                    wait_until(lambda: router.request("GET", "/health")[0] == 200, "the router")
                    self.assertEqual(ask(router)[0], self.ANSWER)
                self.assertEqual(json.loads(etcd_keys(etcd)["kvasir/map"])["epoch"], 1)


if __name__ == "__main__":
    unittest.main()
