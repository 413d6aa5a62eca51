"""A named prompt's KV belongs to the prompt, and each chat's own turns to its key. `/v1/kv/find` says what is kept."""

import pathlib
import re
import signal
import unittest

from cli_harness import wait_until
from support.groups import ANN, BEN, LONER, SECRET, ask, found, save
from support.library_case import DOCUMENTS, LibraryCase, states, user, wait_for_library
from support.prompt_case import HANDBOOK, prompts, status_of, wait_until_ready
from support.route_harness import key
from support.states import cached, message, text
from support.stores import Redis, StorageNode

ADMIN = "admin-1"
CHAT = [message("system", text("own", 300)), message("user", SECRET)]
SHARED = (len("<system\n") + len(HANDBOOK) - 1) // 16 * 16


class PromptKvCase(LibraryCase):
    def setUp(self):
        super().setUp()
        self.write_keys("keys", f"{ANN} name=ann cache=team", f"{BEN} cache=team", LONER, f"{ADMIN} role=admin")

    @staticmethod
    def prefilled(server):
        metrics = server.metrics(key(ADMIN))
        return metrics["kvasir_engine_prompt_tokens_total"] - metrics["kvasir_engine_cached_tokens_total"]


class OwnersTest(PromptKvCase):
    def places(self):
        node = self.enterContext(StorageNode())
        return (("dense", "memory", ()), ("dense", "disk", ()), ("hybrid", "disk", ()), ("windows", "disk", ()),
                ("dense", "remote", ("--kv-remote", f"redis://127.0.0.1:{self.enterContext(Redis()).port}")), ("hybrid", "remote", ("--kv-remote", node.url)))

    def test_a_keys_clear_takes_its_turns_and_spares_the_prompt_and_the_others(self):
        places = self.places()
        for self.base, place, remote in places:
            with self.subTest(self.base, place=place):
                def start(place=place, remote=remote):
                    server = self.server(*self.keys, *self.config(), *remote, model=self.base, disk="kv" if place == "disk" else None)
                    wait_until_ready(server, ANN)
                    return server

                server = start()
                for who, salt in ((ANN, ""), (ANN, "s"), (BEN, ""), (LONER, "")):
                    first = ask(server, who, CHAT, model="handbook", cache_salt=salt)
                    self.assertEqual(cached(first), SHARED)
                if place != "memory":
                    self.stop(server)
                    server = start()
                again = ask(server, BEN, CHAT, model="handbook")
                self.assertGreater(cached(again), SHARED + 480)
                self.assertEqual(again["choices"], ask(server, BEN, CHAT, model="handbook", no_store=True)["choices"])
                self.assertEqual(server.post("/v1/kv/clear", {"key": "ann", "all_salts": True}, key(ADMIN))["not_reached"], [])
                for salt in ("", "s"):
                    kept = found(server, ANN, CHAT, model="handbook", cache_salt=salt)
                    self.assertEqual((kept["memory"], kept[place]), (SHARED, SHARED))
                for who in (BEN, LONER):
                    self.assertGreater(cached(ask(server, who, CHAT, model="handbook")), SHARED + 480)
                self.stop(server)

    def test_a_lookup_leaves_a_prompt_on_the_disks_of_several_nodes(self):
        nodes = [self.enterContext(StorageNode("--disk", f"{self.folder}/node-{name}")) for name in "ab"]
        options = (*self.library(), "--kv-remote", ",".join(node.url for node in nodes), "--copies", 2)
        server = self.server(*options)
        wait_until(lambda: found(server, "", CHAT, model="kb/hr/pay.md")["remote"] > 700, "the KV")
        self.stop(server)
        for node in nodes:
            node.kill(signal.SIGTERM)
            node.start()
        server = self.server(*options)
        wait_for_library(server)
        for _ in range(3):
            self.assertGreater(found(server, "", CHAT, model="kb/hr/pay.md")["remote"], 700)

    def test_a_key_lists_pins_and_clears_only_its_own_turns(self):
        server = self.server(*self.keys, *self.config(), "--kv-show-text")
        wait_until_ready(server, ANN)

        def listed(who):
            return server.request("GET", "/v1/kv?limit=1000", headers=key(who))[2]["data"]

        ask(server, LONER, CHAT, model="handbook")
        own = sorted(listed(LONER), key=lambda entry: entry["depth"])
        self.assertIn(SECRET, "".join(entry["text"] for entry in own))
        self.assertEqual((own[0]["depth"], listed(ANN)), (SHARED, []))
        self.assertEqual([server.request("POST", "/v1/kv/pin", {"hash": own[5]["hash"]}, key(who))[0] for who in (ANN, LONER)], [404, 200])
        server.post("/v1/kv/clear", {}, key(LONER))
        self.assertEqual((listed(LONER), found(server, LONER, CHAT, model="handbook")["memory"]), ([], SHARED))

    def test_a_clients_text_before_the_prompt_keeps_the_whole_chat_its_own(self):
        template = self.write("t.jinja", "{{ tools | tojson if tools }}{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}{% endfor %}")
        server = self.server(*self.keys, *self.config(), "--chat-template", template, disk="kv")
        fields = {"model": "handbook", "tools": [{"type": "function", "function": {"name": "secret"}}], "tool_choice": "none"}
        save(server, LONER, CHAT, "disk", **fields)
        self.assertEqual(max(found(server, ADMIN, CHAT, **fields).values()), 0)
        server.post("/v1/kv/clear", {}, key(LONER))
        self.assertEqual(max(found(server, LONER, CHAT, **fields).values()), 0)


class ClearTest(PromptKvCase):
    def test_an_admin_erases_a_prompt_also_after_its_section_is_gone(self):
        def blocks():
            return sum(1 for root in self.root.parent.glob("kv/*") if re.fullmatch("[0-9a-f]{16,}", root.name) for _ in root.iterdir())

        router_key = ("--api-key-file", self.write_keys("servers-keys", "router-1 role=router"))
        doors = {"server": lambda *config: self.server(*self.keys, *config, disk="kv"),
                 "parent": lambda *config: self.server(f"{self.models}/deeper.gguf", *self.keys, *config, disk="kv"),
                 "router": lambda *config: self.router(self.server(*config, disk="kv").url, *self.keys),
                 "router's key": lambda *config: self.router("--engines", self.write("e", self.server(*router_key, *config, disk="kv").url + " router-1"), *self.keys)}
        for name, start in doors.items():
            with self.subTest(name):
                with self.server(*self.config(), disk="kv") as earlier:
                    wait_until_ready(earlier, "")
                self.assertGreater(blocks(), 0)
                door = start()
                self.assertEqual([status_of(door, who, "/v1/kv/clear", model, all_salts=True) for who, model in ((ANN, "handbook"), (ADMIN, "other"))], [404, 404])
                self.assertGreater(blocks(), 0)
                self.assertEqual(door.post("/v1/kv/clear", {"model": "handbook"}, key(ADMIN))["not_reached"], [])
                self.assertEqual(blocks(), 0)

    def test_that_needs_no_disk_cache_and_no_converted_text_is_saved_without_one(self):
        self.put("moon.html", "<p>Craters</p>")
        state = pathlib.Path(self.folder, "state")
        redis = self.enterContext(Redis())

        def start(*config):
            return self.server(*config, "--kv-remote", f"redis://127.0.0.1:{redis.port}", env={"XDG_STATE_HOME": str(state)})

        server = start(*self.library())
        wait_until(lambda: len(states(server)) == 4, "the scan")
        wait_until(lambda: found(server, "", user("?"), model="kb/hr/pay.md")["remote"] > 700, "the KV")
        self.stop(server)
        self.assertEqual([path for path in state.rglob("*") if path.is_file() and b"Craters" in path.read_bytes()], [])
        self.assertGreater(len(redis.data_keys()), 700 // 16)
        self.assertEqual(start().post("/v1/kv/clear", {"model": "kb"})["not_reached"], [])
        self.assertEqual(len(redis.data_keys()), 0)

    def test_it_spares_responses_and_the_prompt_is_prefilled_again(self):
        server = self.server(*self.keys, *self.library(), disk="kv")
        wait_for_library(server, ANN)
        response = server.post("/v1/responses", {"model": "kb", "input": "Holidays?", "max_output_tokens": 16}, key(ADMIN))
        before = self.prefilled(server)
        self.assertEqual([status_of(server, who, "/v1/kv/clear", model, all_salts=True) for who, model in ((ANN, "kb"), (ADMIN, "kb/hr"), (ADMIN, "kb"))], [403, 400, 200])
        wait_until(lambda: self.prefilled(server) - before > 3 * 700, "the second prefill")
        self.assertEqual(server.request("GET", f"/v1/responses/{response['id']}", headers=key(ADMIN))[0], 200)


class RoomTest(PromptKvCase):
    def small_server(self, disk):
        token_bytes = int(re.search(r"(\d+) bytes a token", self.server().output())[1])
        block_bytes = 4096 + -(-16 * token_bytes // 4096) * 4096
        return self.server(*self.library(), "--kv-memory", 2200 * token_bytes, context=2048, disk=f"kv,{disk * block_bytes // 16}")

    def test_chats_that_fill_the_disk_twice_do_not_evict_it_for_good(self):
        server = self.small_server(disk=8000)
        wait_for_library(server)
        for seed in range(10):
            save(server, "", user(text(seed, 1800)), "disk", model="dense", max_tokens=1)
        for name in DOCUMENTS:
            wait_until(lambda name=name: found(server, "", user("?"), model=f"kb/{name}")["disk"] > 700, name)

    def test_it_waits_for_a_store_that_is_down(self):
        node = self.enterContext(StorageNode())
        node.kill()
        server = self.server(*self.library(), "--kv-remote", node.url)
        wait_until(lambda: prompts(server, "")["kb"]["documents"]["waiting"] == 3, "the scan")
        node.start()
        for name in DOCUMENTS:
            wait_until(lambda name=name: found(server, "", user("?"), model=f"kb/{name}")["remote"] > 700, name)
        self.assertNotIn("keep losing", server.log_text())

    def test_a_library_beyond_the_stores_gets_one_line_with_a_size_that_suffices(self):
        server = self.small_server(disk=2400)
        wait_until(lambda: prompts(server, "")["kb"]["state"] == "on demand", "the end of the prefill")
        self.assertEqual(list(states(server).values()), ["ready", "ready", "on demand"])
        self.assertEqual(server.log_text().count("warning: the KV"), 1)
        size = re.search(r"give --kv-disk a size of (\d+M)", server.log_text())[1]
        self.stop(server)
        wait_for_library(self.server(*self.library(), "--kv-memory", "1M", context=2048, disk=f"kv,{size}"))


if __name__ == "__main__":
    unittest.main()
