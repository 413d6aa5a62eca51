"""Clears and pins of keys that share a group, and changes of the groups while a server runs."""

import concurrent.futures
import os
import threading
import unittest

from cli_harness import wait_until
from support.groups import (ANN, BEN, CARL, KEY_LINES, LONER, MEMBERS, RIVAL, SECRET, SHARED, SHARED_IN_BLOCKS, SYSTEM, GroupCase, ask,
                            chat, found, save)
from support.route_harness import key
from support.states import cached, text
from support.stored_turns import status
from support.stores import Node

LAST = MEMBERS[-1]


def block_count(folder):
    return sum(len(name) == 64 for _, _, names in os.walk(folder) for name in names)


def clear(door, who, **fields):
    wait_until(lambda: not door.post("/v1/kv/clear", fields, key(who))["not_reached"], "a confirmed clear")


def kept(door, who, messages, **fields):
    return max(found(door, who, messages, **fields).values())


def respond(door, who, **fields):
    return door.post("/v1/responses", {"instructions": SYSTEM, "input": SECRET, "max_output_tokens": 16, **fields}, key(who))


class ClearsTest(GroupCase):
    def test_a_clear_erases_the_groups_kv_and_nothing_else_of_the_other_members(self):
        def check(door, fields):
            own, others = respond(door, ANN), respond(door, BEN)
            for who, salt in ((ANN, ""), (BEN, ""), (BEN, "s"), (RIVAL, "")):
                save(door, who, chat(SECRET), "disk", cache_salt=salt)
            door.post("/v1/completions", {"prompt": SECRET, "max_tokens": 1}, key(BEN))
            clear(door, ANN, cache_salt="s")
            clear(door, LONER, all_salts=True)
            self.assertGreater(kept(door, ANN, chat(SECRET)), SHARED)
            clear(door, ANN, **fields)
            self.assertEqual([kept(door, who, chat(SECRET)) for who in (ANN, BEN)], [0, 0])
            self.assertGreater(min(kept(door, BEN, chat(SECRET), cache_salt="s"), kept(door, RIVAL, chat(SECRET))), SHARED)
            self.assertGreater(cached(door.post("/v1/completions", {"prompt": SECRET, "max_tokens": 1}, key(BEN))), 0)
            self.assertEqual((status(door, own, who=ANN), status(door, others, who=BEN)), (404, 200))

        for door in (self.server(*self.keys, disk="own"), self.router(self.server(disk="routed").url, *self.keys)):
            for fields in ({}, {"all_salts": True}):
                with self.subTest(door=type(door).__name__, fields=fields):
                    check(door, fields)

    def test_any_of_thirteen_members_erases_all_after_a_restart_and_a_change_of_the_kv_type(self):
        def start(*args):
            server = self.server("--kv-remote", node.url, *args, *(() if is_routed else self.keys), disk="kv")
            return server, self.router(server.url, *self.keys) if is_routed else server

        node = self.enterContext(Node())
        for is_routed, who, fields, options in ((False, ANN, {}, ()), (False, LAST, {"all_salts": True}, ("--kv-type", "int8")),
                                                (True, LAST, {}, ()), (True, ANN, {"all_salts": True}, ("--kv-type", "int8"))):
            with self.subTest(is_routed=is_routed, fields=fields):
                server, door = start()
                for member in MEMBERS:
                    save(door, member, chat(text(member, 100)), "remote")
                self.stop(server)
                self.assertGreater(block_count(f"{self.folder}/kv"), SHARED // 16 + 13 * 6)
                server, door = start(*options)
                clear(door, who, **fields)
                wait_until(lambda: block_count(f"{self.folder}/kv") == 0 and not node.block_files(), "the erasure")
                self.stop(server)

    def test_a_clear_reaches_sleeping_models(self):
        for fields in ({}, {"all_salts": True}, {"model": "dense"}, {"model": "dense", "all_salts": True}):
            with self.subTest(fields):
                parent = self.server(f"{self.models}/deeper.gguf", *self.keys, disk="kv")
                save(parent, BEN, chat(SECRET), "disk", model="dense")
                self.stop(parent)
                parent = self.server(f"{self.models}/deeper.gguf", *self.keys, disk="kv")
                clear(parent, ANN, **fields)
                wait_until(lambda: block_count(f"{self.folder}/kv") == 0, "the erasure")
                self.stop(parent)

    def test_a_key_keeps_its_responses_when_it_joins_or_leaves(self):
        def restart(*lines):
            self.stop(server)
            return self.server("--api-key-file", self.write_keys("keys", *lines), disk="kv")

        server = self.server("--api-key-file", self.write_keys("keys", ANN), disk="kv")
        before = respond(server, ANN)
        server = restart(*KEY_LINES)
        within = respond(server, ANN, previous_response_id=before["id"])
        self.assertEqual((status(server, before, who=ANN), status(server, within, who=BEN)), (200, 404))
        server = restart(ANN, *KEY_LINES[1:])
        self.assertEqual([status(server, response, who=ANN) for response in (before, within)], [200, 200])
        self.assertGreater(kept(server, ANN, chat(SECRET)), SHARED)
        # Once it is a member again, its clear also erases its KV from before.
        server = restart(*KEY_LINES)
        clear(server, ANN)
        wait_until(lambda: block_count(f"{self.folder}/kv") == 0, "the erasure")

    def test_groups_change_while_requests_run(self):
        def keep_asking(who):
            answers = []
            while not done.is_set():
                answers.append(ask(server, who, chat(SECRET), max_tokens=30)["choices"])
            return answers

        def ben_shares_with(who):
            system = text(who, 100)
            ask(server, who, chat("Hello", system))
            return found(server, BEN, chat("Hello", system))["memory"] > len(system)

        for more_models in ((), (f"{self.models}/deeper.gguf",)):
            self.write_keys("keys", *KEY_LINES)
            server, done = self.server(*more_models, *self.keys), threading.Event()
            with concurrent.futures.ThreadPoolExecutor(2) as pool:
                askers = [pool.submit(keep_asking, who) for who in (ANN, BEN)]
                try:
                    self.write_keys("keys", f"{BEN} cache=rivals", f"{RIVAL} cache=rivals", f"{ANN} cache=team")
                    wait_until(lambda: ben_shares_with(RIVAL), "the new group")
                    self.assertFalse(ben_shares_with(ANN))
                    self.write_keys("keys", BEN, f"{RIVAL} cache=rivals", ANN)
                    wait_until(lambda: not ben_shares_with(RIVAL), "the end of the group")
                finally:
                    done.set()
            answers = [answer for asker in askers for answer in asker.result()]
            self.assertEqual(answers, answers[:1] * len(answers))


class PinsTest(GroupCase):
    @staticmethod
    def pin(door, who, path="pin", **fields):
        code, _, reply = door.request("POST", f"/v1/kv/{path}", fields, key(who))
        return reply if code == 200 else reply["error"]

    @staticmethod
    def blocks(door, who):
        return door.request("GET", "/v1/kv", headers=key(who))[2]["data"]

    def test_a_pin_gives_other_members_no_name_to_try_guesses_with_and_no_block_to_keep(self):
        for model in ("dense", "hybrid", "windows"):
            with self.subTest(model):
                server = self.server(*self.keys, model=model)
                ask(server, ANN, chat(SECRET))
                self.pin(server, ANN, messages=chat(SECRET))
                private = {block["hash"] for block in self.blocks(server, ANN) if block["depth"] >= SHARED_IN_BLOCKS}
                [shown] = [block for block in self.blocks(server, BEN) if block["depth"] >= SHARED_IN_BLOCKS]
                self.assertFalse(private & {shown["hash"], shown["parent"]})
                self.assertEqual({self.pin(server, BEN, hash=name)["code"] for name in (*private, shown["hash"])}, {"not_cached"})

    def test_any_member_removes_a_pin(self):
        for model in ("dense", "hybrid", "windows"):
            with self.subTest(model):
                server = self.server(*self.keys, model=model)
                ask(server, ANN, chat(SECRET))
                pin = self.pin(server, ANN, messages=chat(SECRET))
                self.assertGreater(pin["tokens"], SHARED + 150)
                [listed] = [block["hash"] for block in self.blocks(server, BEN) if "pin_expires_at" in block]
                self.assertEqual(self.pin(server, BEN, "unpin", messages=chat(SECRET))["code"], "not_pinned")
                for name in (listed, pin["hash"]):
                    self.pin(server, ANN, hash=pin["hash"])
                    self.assertEqual(self.pin(server, RIVAL, "unpin", hash=name)["code"], "not_pinned")
                    self.assertEqual(self.pin(server, BEN, "unpin", hash=name)["hash"], name)
                shared = self.pin(server, CARL, messages=chat("Hello"))
                self.assertEqual(shared["tokens"], SHARED_IN_BLOCKS)
                self.assertEqual(self.pin(server, BEN, "unpin", messages=chat("Bye"))["hash"], shared["hash"])

    def test_a_group_and_its_members_have_one_quota_and_others_keep_theirs(self):
        server = self.server(*self.keys)
        refusal = None
        for number in range(200):
            who, messages = MEMBERS[number % 13], chat("Hello", text(number, 3000))
            ask(server, who, messages, max_tokens=1)
            if "code" in (reply := self.pin(server, who, messages=messages)):
                refusal = reply
                break
        self.assertIn("All pins of a group", refusal["message"])
        self.assertGreater(number, 2 * len(MEMBERS), "each of the 14 shares holds two of these pins")
        for asker in (who, LONER):
            ask(server, asker, messages, cache_salt="own", max_tokens=1)
        self.assertIn("code", self.pin(server, who, messages=messages, cache_salt="own"))
        self.assertGreater(self.pin(server, LONER, messages=messages, cache_salt="own")["tokens"], 3000)

    def test_a_pin_outlasts_the_sleep_of_its_model(self):
        parent = self.server(f"{self.models}/deeper.gguf", *self.keys)
        ask(parent, ANN, chat(SECRET), model="dense")
        pin = self.pin(parent, ANN, messages=chat(SECRET), model="dense")
        parent.post("/api/generate", {"model": "dense", "keep_alive": 0}, key(ANN))
        wait_until(lambda: not parent.request("GET", "/api/ps", headers=key(ANN))[2]["models"], "the unloading")
        self.assertEqual(cached(ask(parent, BEN, chat(SECRET), model="dense")), SHARED)
        self.assertGreater(cached(ask(parent, ANN, chat(SECRET), model="dense")), SHARED + 150)
        self.assertEqual(self.pin(parent, BEN, "unpin", hash=pin["hash"], model="dense")["hash"], pin["hash"])


if __name__ == "__main__":
    unittest.main()
