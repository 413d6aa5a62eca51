"""Keys with the same `cache=` share the KV of their system prompt and tools, and nothing else."""

import concurrent.futures
import hashlib
import pathlib
import struct
import unittest

from cli_harness import wait_until
from server_harness import Server
from support.groups import (ANN, BEN, CARL, FULL_TEMPLATE, KEY_LINES, LONER, MEMBERS, RIVAL, SECRET, SHARED, SHARED_IN_BLOCKS, SYSTEM,
                            GroupCase, ask, chat, found, save)
from support.models import image_folder
from support.route_harness import key
from support.states import cached, message, text
from support.stores import Node
import hybrid_model

QUESTIONS = [text(number, 18) for number in range(len(MEMBERS))]


def computed(replies):
    return sum(reply["usage"]["prompt_tokens"] - cached(reply) for reply in replies)


def choices_of(replies):
    return [reply["choices"] for reply in replies]


def turns(door, keys, chats):
    return [ask(door, who, messages) for who, messages in zip(keys, chats, strict=True)]


def continued(chats, replies):
    return [[*messages, reply["choices"][0]["message"], message("user", "And then?")]
            for messages, reply in zip(chats, replies, strict=True)]


class ReachTest(GroupCase):
    CHATS = [chat(question) for question in QUESTIONS]
    ONE_KEY = [LONER] * len(MEMBERS)

    def check_first_turns(self, together, alone):
        self.assertEqual(choices_of(together), choices_of(alone))
        self.assertLessEqual(computed(together), 1.25 * computed(alone))

    def test_thirteen_members_compute_little_more_than_one_key(self):
        for model in ("dense", "hybrid", "windows"):
            with self.subTest(model):
                server = self.server(*self.keys, model=model)
                together, alone = turns(server, MEMBERS, self.CHATS), turns(server, self.ONE_KEY, self.CHATS)
                self.check_first_turns(together, alone)
                apart = self.server("--api-key-file", self.write_keys("apart", *MEMBERS), model=model)
                self.assertEqual(sum(map(cached, turns(apart, MEMBERS, self.CHATS))), 0)
                later, later_apart = (turns(each, MEMBERS, continued(self.CHATS, together)) for each in (server, apart))
                self.assertEqual(choices_of(later), choices_of(later_apart))
                self.assertLessEqual(computed(later), computed(later_apart))

    def test_members_that_arrive_together_compute_the_shared_part_once(self):
        for model in ("dense", "hybrid", "windows"):
            with self.subTest(model), concurrent.futures.ThreadPoolExecutor(len(MEMBERS)) as pool:
                # An idle server waits until its batch is full.
                server = self.server(*self.keys, "--batch-wait-ms", 10000, "--max-batch", len(MEMBERS), model=model)
                together, alone = (list(pool.map(ask, [server] * len(keys), keys, self.CHATS)) for keys in (MEMBERS, self.ONE_KEY))
                self.check_first_turns(together, alone)
                self.assertLess(computed(together), 2 * SHARED + 13 * 40)

    def test_after_a_restart(self):
        for model in ("dense", "hybrid", "windows"):
            with self.subTest(model):
                server = self.server(*self.keys, model=model, disk=model)
                first = [ask(server, who, self.CHATS[0]) for who in (ANN, LONER)]
                self.stop(server)
                server = self.server(*self.keys, model=model, disk=model)
                together, alone = turns(server, MEMBERS[1:], self.CHATS[1:]), turns(server, self.ONE_KEY[1:], self.CHATS[1:])
                self.check_first_turns([first[0], *together], [first[1], *alone])
                self.assertGreaterEqual(together[0]["kvasir"]["cached_tokens"]["disk"], SHARED_IN_BLOCKS - 16)
                later = [ask(server, who, *continued(self.CHATS[:1], first[:1])) for who in (ANN, LONER)]
                self.assertEqual(later[0]["choices"], later[1]["choices"])
                self.assertLessEqual(computed(later[:1]), computed(later[1:]))

    def test_behind_a_router_with_storage_nodes(self):
        for router_checks in (True, False):
            with self.subTest(router_checks=router_checks):
                nodes = ",".join(f"node://127.0.0.1:{self.enterContext(Node(disk=False)).port}" for _ in range(2))
                servers = [self.server("--kv-remote", nodes, *(() if router_checks else self.keys)) for _ in range(2)]
                router = self.router(*(server.url for server in servers), "--policy", "round-robin", *(self.keys if router_checks else ()))
                together, alone = ([save(router, keys[0], self.CHATS[0], "remote"), *turns(router, keys[1:], self.CHATS[1:])]
                                   for keys in (MEMBERS, self.ONE_KEY))
                self.check_first_turns(together, alone)
                self.assertTrue(any(reply["kvasir"]["cached_tokens"]["remote"] for reply in together))
                self.assertEqual(cached(ask(router, RIVAL, self.CHATS[0])), 0)

    def test_the_system_prompt_that_a_template_writes_by_itself(self):
        server = self.server(*self.keys, "--chat-template", self.write("template.jinja", "Be kind. " * 20 + hybrid_model.TEMPLATE))
        hits = [cached(ask(server, who, [message("user", SECRET)])) for who in (ANN, BEN)]
        self.assertEqual(hits, [0, len("Be kind. " * 20 + "<user\n")])

    def test_with_several_models(self):
        parent = self.server(f"{self.models}/deeper.gguf", *self.keys)
        behind = self.router(self.server(f"{self.models}/deeper.gguf").url, *self.keys)
        for door in (parent, behind):
            for model in ("dense", "deeper"):
                hits = [cached(ask(door, who, chat(SECRET), model=model)) for who in (ANN, BEN, LONER, RIVAL)]
                self.assertEqual(hits, [0, SHARED, 0, 0])

    def test_every_chat_api_shares(self):
        server = self.server(*self.keys)
        ask(server, ANN, chat("Hello"))
        question = [message("user", SECRET)]
        reply = server.post("/v1/messages", {"system": SYSTEM, "messages": question, "max_tokens": 1}, key(BEN))
        self.assertEqual(reply["usage"]["cache_read_input_tokens"], SHARED)
        reply = server.post("/v1/responses", {"instructions": SYSTEM, "input": question, "max_output_tokens": 16}, key(CARL))
        self.assertEqual(reply["usage"]["input_tokens_details"]["cached_tokens"], SHARED)
        server.post("/api/chat", {"model": "dense", "messages": chat(SECRET), "stream": False, "options": {"num_predict": 1}}, key(RIVAL))
        self.assertGreater(found(server, RIVAL, chat(SECRET))["memory"], SHARED)

    def test_the_names_of_blocks_are_those_of_the_manual(self):
        def field(tag, payload):
            return struct.pack("<BI", tag, len(payload)) + payload

        server = self.server(*self.keys)
        server.post("/v1/completions", {"prompt": "a" * 20, "max_tokens": 1}, key(ANN))
        ask(server, ANN, chat(SECRET))
        blocks = {(block["depth"], "group" in block): block for block in server.request("GET", "/v1/kv", headers=key(ANN))[2]["data"]}
        marked = blocks[SHARED_IN_BLOCKS, True]
        tokens = [256, *b"system\n", *SYSTEM.encode(), 257, 10, 256, *b"user\n", *SECRET.encode()][SHARED_IN_BLOCKS:][:16]
        name = (field(0x20, bytes.fromhex(marked["parent"])) + field(0x21, struct.pack("<16i", *tokens)) +
                field(0x26, struct.pack("<I", SHARED)) + field(0x27, bytes.fromhex(blocks[0, False]["parent"])))
        self.assertEqual(marked["hash"], hashlib.sha256(name).hexdigest())


class PrivacyTest(GroupCase):
    def templated(self, template, *args):
        return self.server(*self.keys, "--chat-template", self.write("template.jinja", template), *args)

    def test_a_right_guess_at_a_members_text_looks_like_a_wrong_one(self):
        def seen_with(guess, model, disk):
            """Each guess gets a server with the same past, since the first to ask after a restart warms its memory."""
            server = self.server(*self.keys, model=model, disk=disk)
            ask(server, ANN, chat(SECRET))
            self.stop(server)
            server = self.server(*self.keys, model=model, disk=disk)
            ask(server, ANN, chat(SECRET))
            places = found(server, BEN, chat(guess))
            report = ask(server, BEN, chat(guess))["kvasir"]
            return places, report["cached_tokens"], report["diverged_at"], report.get("lost")

        for model in ("dense", "hybrid", "windows"):
            with self.subTest(model):
                right = seen_with(SECRET, model, f"{model}-right")
                self.assertEqual(right, seen_with(text("guess", len(SECRET)), model, f"{model}-wrong"))
                self.assertLessEqual(max(right[0].values()), SHARED)

    def test_a_system_prompt_cannot_stand_in_for_a_guess(self):
        server = self.templated("{% for m in messages %}{{ m.content }}{% endfor %}")
        ask(server, ANN, chat(SECRET))
        reply = ask(server, BEN, chat("?", system=SYSTEM + SECRET))
        self.assertEqual(cached(reply), len(SYSTEM))
        report = ask(server, CARL, chat("?", system=SYSTEM[:-2] + "AB"))["kvasir"]
        self.assertEqual(report["diverged_at"]["token"], len(SYSTEM) - 2)

    def test_tools_are_shared_but_documents_are_not(self):
        server = self.templated(FULL_TEMPLATE)
        tools = [{"type": "function", "function": {"name": "look", "description": text("tool", 300)}}]
        documents = {"chat_template_kwargs": {"documents": [{"text": SECRET}]}}
        question = [message("user", SECRET)]
        ask(server, ANN, question, tools=tools)
        self.assertIn(cached(ask(server, BEN, question, tools=tools)), range(300, 300 + len(SECRET)))
        ask(server, ANN, chat("Hello"), **documents)
        self.assertLess(cached(ask(server, BEN, chat("Hello"), **documents)), 8)

    def test_a_template_that_puts_a_users_text_first_shares_nothing_behind_it(self):
        server = self.templated("Rules: {{ messages[-1].content }}" + hybrid_model.TEMPLATE)
        for question in (SECRET, "~", "0"):
            ask(server, ANN, chat(question))
            self.assertEqual(cached(ask(server, BEN, chat(question))), len("Rules: "))

    def test_a_later_system_message_stays_private_when_truncation_brings_it_to_the_front(self):
        server = self.server(*self.keys, "--truncation", "auto")
        history = [message("user", text("long", 4000)), message("assistant", "Yes."), message("system", SECRET), message("user", "Hi")]
        for start in ([], [message("system", SYSTEM)]):
            ask(server, ANN, [*start, *history])
            self.assertLessEqual(cached(ask(server, BEN, [*start, *history])), SHARED if start else len("<system\n"))

    def test_salted_requests_and_those_that_are_no_chats_keep_their_names(self):
        server = self.server("--api-key-file", self.write_keys("apart", ANN, BEN), disk="kv")
        requests = [("/v1/chat/completions", {"messages": chat("Hello"), "cache_salt": "team"}),
                    ("/v1/completions", {"prompt": f"<|im_start|>system\n{SYSTEM}<|im_end|>\n"})]
        for path, body in requests:
            server.post(path, body | {"max_tokens": 1}, key(ANN))
        self.stop(server)
        server = self.server(*self.keys, disk="kv")
        ask(server, CARL, chat("Hello"))
        for path, body in requests:
            ann, ben = (cached(server.post(path, body | {"max_tokens": 1}, key(who))) for who in (ANN, BEN))
            self.assertEqual((ann >= len(SYSTEM), ben), (True, 0))

    def test_no_name_or_salt_leads_to_a_group(self):
        server = self.server("--api-key-file", self.write_keys("names", *KEY_LINES, '"team"', '"group team"'))
        ask(server, ANN, chat("Hello"))
        for who in (LONER, RIVAL, "team", "group team"):
            for salt in ("", "team", "group team"):
                self.assertEqual(found(server, who, chat("Hello"), cache_salt=salt)["memory"], 0)

    def test_a_request_without_a_store_neither_finds_nor_leaves_anything(self):
        server = self.server(*self.keys)
        hits = [cached(ask(server, who, chat("Hello"), no_store=no_store)) for who, no_store in ((ANN, True), (BEN, False), (CARL, True))]
        self.assertEqual(hits, [0, 0, 0])

    def test_a_list_has_neither_text_nor_the_blocks_of_other_members(self):
        server = self.server(*self.keys, "--kv-show-text")
        ask(server, ANN, chat(SECRET))
        ann, ben, rival = (server.request("GET", "/v1/kv", headers=key(who))[2]["data"] for who in (ANN, BEN, RIVAL))
        self.assertGreater(len(ann), (SHARED + len(SECRET)) // 16)
        self.assertEqual((len(ben), rival), (SHARED // 16, []))
        self.assertEqual({("text" in block, block["group"]) for block in ann + ben}, {(False, True)})

    def test_draft_tokens_come_only_from_the_members_own_answers(self):
        def drafts(who, question):
            return ask(server, who, chat(question), max_tokens=60, logprobs=False, top_logprobs=None)["kvasir"]["draft_tokens"]["accepted"]

        server = self.server(*self.keys, "--speculate", "ngram")
        for question in ("", SECRET):
            first = drafts(ANN, question)
            self.assertGreater(drafts(ANN, question), first)
            self.assertEqual(drafts(BEN, question), first)

    def test_each_member_has_image_embeddings_of_its_own(self):
        model = image_folder.write_folder(image_folder.load("qwen3_vl"), pathlib.Path(self.folder, "sees"))
        template = self.write("sees.jinja", "{% for m in messages %}{% if m.content is string %}{{ m.content }}{% else %}"
                              "{% for p in m.content %}{{ p.text if p.type == 'text' else '<|vision_start|><|image_pad|><|vision_end|>' }}"
                              "{% endfor %}{% endif %}{% endfor %}")
        server = self.enterContext(Server(model, *self.keys, "--chat-template", template, "--kv-memory", "32M", "--threads", 1))
        messages = [message("system", "Rules" * 10), *image_folder.messages([[72, 64], "What"])]
        self.assertEqual([cached(ask(server, who, messages)) for who in (ANN, BEN)], [0, 50])
        metrics = server.request("GET", "/metrics", headers=key(ANN))[2]
        self.assertIn("kvasir_image_encoded_tokens_total 144\n", metrics)

    def test_the_next_turn_is_read_ahead_for_its_member_alone(self):
        rewriting = hybrid_model.TEMPLATE.replace("assistant\n{% endif", "assistant\nHmm. {% endif")
        server = self.templated(rewriting, "--read-ahead", "on")
        first = ask(server, ANN, chat(SECRET), max_tokens=80)
        [later] = continued([chat(SECRET)], [first])
        wait_until(lambda: found(server, ANN, later)["memory"] > first["usage"]["prompt_tokens"] + 60, "reading ahead")
        self.assertEqual(found(server, BEN, later)["memory"], SHARED)


class RoutersTest(GroupCase):
    FORGED = {"X-Kvasir-Group": "team", "X-Kvasir-Key": "router"}

    def hits(self, door, who, headers=None, **fields):
        body = {"messages": chat(SECRET), "max_tokens": 1, **fields}
        return cached(door.post("/v1/chat/completions", body, key(who) | (headers or {})))

    def behind(self, server, own_key, *args):
        return self.router("--engines", self.write(f"engines-{own_key}", f"{server.url} {own_key}"), *args)

    def test_a_client_cannot_name_a_group(self):
        server = self.server(*self.keys)
        for door in (server, self.router(server.url), self.router(self.server().url, *self.keys)):
            self.hits(door, ANN)
            door.post("/v1/kv/clear", {"all_salts": True}, key(LONER))
            self.assertEqual(self.hits(door, LONER, self.FORGED), 0)
            client = {"X-Kvasir-Client": "0" * 64}
            self.assertEqual(self.hits(door, LONER, self.FORGED | client, cache_salt="0" * 64), 0)
            door.post("/v1/kv/clear", {"all_salts": True}, key(LONER) | self.FORGED | client)
            self.assertGreater(self.hits(door, ANN), SHARED)

    def test_a_routers_group_counts_only_within_its_key(self):
        server = self.server("--api-key-file", self.write_keys("inner", '"one" role=router cache=team', '"two" role=router', '"direct" cache=team'))
        one, two = (self.behind(server, own_key, *self.keys) for own_key in ("one", "two"))
        asked = [(one, ANN), (two, BEN), (server, "direct"), (one, LONER), (one, BEN), (two, CARL)]
        self.assertEqual([self.hits(*pair) for pair in asked], [0, 0, 0, 0, SHARED, SHARED])

    def test_routers_in_a_row_pass_a_group_on(self):
        inner = self.router(self.server().url, "--api-key-file", self.write_keys("inner", '"outer" role=router', '"direct" cache=team'))
        outer = self.behind(inner, "outer", *self.keys)
        asked = [(outer, ANN), (inner, "direct"), (outer, LONER), (outer, BEN)]
        self.assertEqual([self.hits(*pair) for pair in asked], [0, 0, 0, SHARED])
        self.assertEqual(outer.post("/v1/kv/clear", {}, key(CARL))["not_reached"], [])
        self.assertEqual(self.hits(outer, ANN), 0)

    def test_a_router_sends_a_member_to_the_server_that_has_the_shared_part(self):
        servers = [self.server() for _ in range(3)]
        router = self.router(*(server.url for server in servers), *self.keys)
        system = text("long", 3000)
        hits = [cached(ask(router, who, chat(question, system))) for who, question in zip(MEMBERS, QUESTIONS, strict=True)]
        self.assertEqual([hit > 3000 for hit in hits], [False] + [True] * 12)


if __name__ == "__main__":
    unittest.main()
