"""A confirmed clear leaves nothing: no pinned or used KV, and none from earlier models, settings, groups or mounts."""

import json
import os
import pathlib
import re
import subprocess
import unittest

from cli_harness import clean_environment, kvasir, wait_until
from server_harness import Server, Stream
from support.clears import block_files
from support.groups import ANN, BEN, KEY_LINES, LONER, MEMBERS, RIVAL, SECRET, SHARED, GroupCase, ask, chat, found, save
from support.models import encoder_folders, vector_folders
from support.ports import free_port
from support.route_harness import key
from support.states import cached, text
from support.stored_turns import status
from support.stores import Node, Redis

CHAT = chat(SECRET)


def clear(door, who, **fields):
    wait_until(lambda: not door.post("/v1/kv/clear", fields, key(who))["not_reached"], "a confirmed clear")


def kept(door, who, messages=CHAT, **fields):
    return max(found(door, who, messages, **fields).values())


class MemoryTest(GroupCase):
    def test_a_clear_ends_the_pins_of_its_key_and_its_group(self):
        for model in ("dense", "hybrid", "windows"):
            with self.subTest(model):
                server = self.server(*self.keys, model=model)
                for who in (BEN, LONER, RIVAL):
                    ask(server, who, CHAT)
                    server.post("/v1/kv/pin", {"messages": CHAT}, key(who))
                for who in (ANN, LONER):
                    clear(server, who)
                self.assertEqual([kept(server, who) > 0 for who in (BEN, LONER, RIVAL)], [False, False, True])

    def test_a_cleared_pin_does_not_wake_with_its_model(self):
        parent = self.server(f"{self.models}/deeper.gguf", *self.keys)
        for who in (BEN, LONER, RIVAL):
            ask(parent, who, CHAT, model="dense")
            parent.post("/v1/kv/pin", {"messages": CHAT, "model": "dense"}, key(who))
        for who in (BEN, LONER, RIVAL):
            parent.post("/api/generate", {"model": "dense", "keep_alive": 0}, key(who))
        wait_until(lambda: not parent.request("GET", "/api/ps", headers=key(ANN))[2]["models"], "the unloading")
        clear(parent, ANN)
        clear(parent, LONER, all_salts=True)
        self.assertEqual([cached(ask(parent, who, CHAT, model="dense")) > 0 for who in (BEN, LONER, RIVAL)], [False, False, True])

    def test_a_running_request_gets_its_answer_and_leaves_nothing(self):
        body = {"messages": CHAT, "max_tokens": 3000, "temperature": 0, "ignore_eos": True}

        def answer(server, meanwhile):
            with Stream(server, "/v1/chat/completions", body, [f"Authorization: Bearer {BEN}"]) as stream:
                stream.open()
                events = (event["choices"][0]["delta"].get("content") for event in stream.events() if event != "[DONE]")
                pieces = filter(None, events)
                first = next(pieces)
                meanwhile()
                return first + "".join(pieces)

        def clear_and_look():
            clear(server, ANN)
            self.assertEqual(kept(server, BEN), 0)
            self.assertEqual(server.request("GET", "/v1/kv", headers=key(BEN))[2]["data"], [])

        for model in ("dense", "hybrid"):
            with self.subTest(model):
                server = self.server(*self.keys, "--isa", "scalar", model=model, disk=model)
                interrupted = answer(server, clear_and_look)
                wait_until(lambda s=server: s.request("GET", "/v1/kv", headers=key(BEN))[2]["usage"]["reserved_bytes"] == 0, "the eviction")
                self.assertEqual(block_files(f"{self.folder}/{model}"), [])
                self.assertEqual(interrupted, answer(server, lambda: None))


class EarlierSettingsTest(GroupCase):
    def places(self):
        """Yields the disk and the options of each kind of store, and its name in a reply."""
        node, redis = self.enterContext(Node()), self.enterContext(Redis())
        yield {"disk": "kv"}, (), "disk"
        yield {}, ("--kv-remote", node.url), "remote"
        yield {}, ("--kv-remote", f"redis://127.0.0.1:{redis.port}"), "remote"

    def test_a_salt_is_cleared_in_other_models_and_types_and_without_the_later_key(self):
        store_key = ("--store-key", self.write("store.key", "5e" * 32))
        for disk, remote, place in self.places():
            with self.subTest(remote):
                server = self.server(*self.keys, *remote, **disk)
                for salt in ("one", "two", "three", "four"):
                    save(server, LONER, CHAT, place, cache_salt=salt)
                self.stop(server)
                server = self.server(*self.keys, *remote, *store_key, "--kv-type", "int8", model="deeper", **disk)
                clear(server, LONER, cache_salt="one")
                clear(server, LONER, cache_salt="two", model="deeper")
                clear(server, RIVAL, cache_salt="four")
                self.stop(server)
                server = self.server(*self.keys, *remote, "--kv-type", "int8", **disk)
                clear(server, LONER, cache_salt="three", model="dense")
                self.stop(server)
                server = self.server(*self.keys, *remote, **disk)
                wait_until(lambda s=server: all(kept(s, LONER, cache_salt=salt) for salt in ("two", "four")), "the KV that stays")
                self.assertEqual([kept(server, LONER, cache_salt=salt) for salt in ("one", "three")], [0, 0])

    def test_each_of_many_members_is_cleared_after_leaving_the_group(self):
        for (disk, remote, place), leaver, fields in zip(self.places(), (MEMBERS[0], MEMBERS[1], MEMBERS[-1]),
                                                        ({}, {"all_salts": True}, {}), strict=True):
            with self.subTest(remote):
                server = self.server(*self.keys, *remote, **disk)
                for member in (*MEMBERS, RIVAL):
                    save(server, member, chat(text(member, 100)), place)
                self.stop(server)
                server = self.server("--api-key", leaver, *remote, **disk)
                clear(server, leaver, **fields)
                self.stop(server)
                server = self.server(*self.keys, *remote, **disk)
                wait_until(lambda s=server: kept(s, RIVAL) >= SHARED // 16 * 16, "the KV of the other group")
                self.assertEqual(kept(server, leaver, chat(text(leaver, 100))), 0)

    def test_a_leaver_clears_the_memory_of_its_old_group_only_once(self):
        server = self.server(*self.keys)
        ask(server, ANN, CHAT)
        self.write_keys("keys", ANN, *KEY_LINES[1:])
        wait_until(lambda: kept(server, ANN) == 0, "the new key file")
        clear(server, ANN)
        self.assertEqual(kept(server, BEN), 0)
        ask(server, BEN, CHAT)
        clear(server, ANN)
        self.assertGreater(kept(server, BEN), SHARED)

    def test_a_server_erases_the_default_folder_only_if_its_options_name_it(self):
        encoder, dense = pathlib.Path(self.folder, "encoder"), f"{self.models}/dense.gguf"
        weights = encoder_folders.weights(json.loads(encoder_folders.GOLDEN.read_text())["bert"]["shapes"])
        vector_folders.write(encoder_folders.MODELS["bert"] | {"model.safetensors": weights}, encoder)
        home = {"XDG_CACHE_HOME": f"{self.folder}/cache"}

        def serve(*args):
            return self.enterContext(Server(*args, "--threads", 1, *self.keys, env=home))

        small = ("--kv-memory", "64M", "--ctx", 4096)
        for args in ((encoder,), (encoder, "--all"), (dense, *small, "--kv-strategy", "static"),
                     (dense, *small, "--kv-disk", "off"), (dense, *small, "--kv-disk", f"{self.folder}/other")):
            with self.subTest(args[1:]):
                earlier = serve(dense, *small)
                save(earlier, LONER, CHAT, "disk")
                self.stop(earlier)
                server = serve(*args)
                clear(server, RIVAL)
                self.assertTrue(block_files(f"{self.folder}/cache/kvasir/kv"))
                clear(server, LONER)
                self.assertEqual(bool(block_files(f"{self.folder}/cache/kvasir/kv")), "--kv-disk" in args)
                self.stop(server)

    def test_the_kv_disks_of_other_servers_are_neither_erased_nor_noted(self):
        home = clean_environment(XDG_STATE_HOME=f"{self.folder}/state")

        def serve(disk):
            return self.enterContext(Server(f"{self.models}/dense.gguf", "--threads", 1, *self.keys, "--kv-memory", "64M", "--ctx", 4096,
                                            "--kv-disk", f"{self.folder}/{disk}", env=home))

        servers = {disk: serve(disk) for disk in ("earlier", "running")}
        for server in servers.values():
            save(server, LONER, CHAT, "disk")
        self.stop(servers["earlier"])
        clear(serve("new"), LONER)
        self.assertEqual([bool(block_files(f"{self.folder}/{disk}")) for disk in servers], [True, True])
        self.assertFalse(os.path.exists(f"{self.folder}/state/kvasir/kv-folders"))


@unittest.skipIf(subprocess.run(["unshare", "-rm", "true"], capture_output=True, check=False).returncode != 0, "it needs namespaces")
class MountTest(GroupCase):
    """The disk is a bind mount within one file system, in the server's own namespace. A folder `kv` also lies under it."""

    def setUp(self):
        super().setUp()
        self.disk, self.mount_point = f"{self.folder}/disk", f"{self.folder}/mount point"
        self.kv = f"{self.mount_point}/kv"
        os.mkdir(self.disk)
        os.makedirs(self.kv)
        self.home = {"XDG_STATE_HOME": f"{self.folder}/state"}

    def serve(self, is_mounted, bind=None):
        """`bind` is a folder and its mount point, instead of those of the disk."""
        mounted = ["unshare", "-rm", "sh", "-c", 'mount --bind "$1" "$2" && shift 2 && exec "$@"', "sh", *(bind or (self.disk, self.mount_point))]
        return self.enterContext(Server(f"{self.models}/dense.gguf", *self.keys, "--kv-memory", "64M", "--ctx", 4096, "--threads", 1,
                                        "--kv-disk", self.kv, env=self.home, prefix=mounted if is_mounted else ()))

    def fill(self, server):
        save(server, LONER, CHAT, "disk")
        return server.post("/v1/responses", {"input": SECRET, "max_output_tokens": 16}, key(LONER))

    def check_confirms_nothing(self, server, response):
        places = server.post("/v1/kv/clear", {"all_salts": True}, key(LONER))["not_reached"]
        self.assertIn((self.kv, False), [(place["address"], place["will_retry"]) for place in places])
        self.assertEqual(status(server, response, "DELETE", who=LONER), 503)

    def test_a_disk_that_is_detached_confirms_nothing(self):
        server = self.serve(is_mounted=True)
        response = self.fill(server)
        subprocess.run(["nsenter", "--target", str(server.process.pid), "--user", "--mount", "--preserve-credentials",
                        "umount", "--lazy", self.mount_point], check=True)
        self.check_confirms_nothing(server, response)

    def test_another_folder_that_is_bound_onto_its_place_confirms_nothing(self):
        server = self.serve(is_mounted=True)
        response = self.fill(server)
        self.stop(server)
        os.mkdir(stand_in := f"{self.folder}/stand-in")
        self.check_confirms_nothing(self.serve(is_mounted=True, bind=(stand_in, self.mount_point)), response)
        self.assertEqual(os.listdir(stand_in), [])

    def test_the_same_folder_is_present_behind_other_mount_points(self):
        server = self.serve(is_mounted=True)
        response = self.fill(server)
        self.stop(server)
        server = self.serve(is_mounted=True, bind=(f"{self.disk}/kv", self.kv))
        self.assertEqual(status(server, response, who=LONER), 200)
        clear(server, LONER)
        self.assertEqual(block_files(self.disk), [])

    def test_a_disk_that_is_missing_at_the_start_confirms_nothing_until_its_record_is_deleted(self):
        server = self.serve(is_mounted=True)
        response = self.fill(server)
        self.stop(server)
        server = self.serve(is_mounted=False)
        ask(server, RIVAL, CHAT)
        self.check_confirms_nothing(server, response)
        self.stop(server)
        self.assertEqual(os.listdir(self.kv), [])
        for command in (("store", "--listen", f"127.0.0.1:{free_port()}", "--disk"), ("rm", "--kv", f"{self.models}/dense.gguf", "--kv-disk")):
            self.assertIn(b"unmounted", kvasir(*command, self.kv, env=os.environ | self.home).stderr)
        pathlib.Path(re.search(r"gone for good, delete (\S+)", server.log_text()).group(1)).unlink()
        clear(self.serve(is_mounted=False), LONER)


if __name__ == "__main__":
    unittest.main()
