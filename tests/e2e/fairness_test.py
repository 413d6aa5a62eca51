"""What one key can do to another, and what a retry continues and costs. The scheduler's rules are in turns_test.cc."""

import gzip
import itertools
import json
import pathlib
import shutil
import tempfile
import unittest

from cli_harness import HOME, ProgramTest, clean_environment, small_model, wait_until
from server_harness import Server, Stream
from support.ports import free_port
from support.slow_answers import CHAT_PATH, ENDLESS, GENERATED, LONG, REPLIES, Setup, SlowCase, TooLate, bearer, in_time

SHORT = {**LONG, "max_tokens": 4}
LOOP = {**ENDLESS, "logit_bias": {str(ord("a")): 100}}


class FairCase(SlowCase, ProgramTest):
    def file(self, name, text=None):
        path = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()), name)
        if text is not None:
            path.write_text(text)
        return path

    def resumes(self, setup, body):
        """Whether the next attempt, which is abandoned too, continues an answer."""
        before = setup.total("kvasir_api_resumed_tokens_total")
        setup.abandon(CHAT_PATH, body)
        return setup.total("kvasir_api_resumed_tokens_total") > before


class KeysTest(FairCase):
    def test_a_key_gets_a_place_beside_choices_that_take_all(self):
        plain = Setup(self.server("--max-batch", 4, *self.KEYS, context=60000))
        states = self.alone("--max-batch", 4, *self.KEYS, context=60000)
        routed = self.routed([self.server("--max-batch", 4, context=60000)], *self.KEYS)
        for setup in (plain, states, routed):
            wanted = setup.front.post(CHAT_PATH, {**SHORT, "seed": 1}, bearer("bob"))["choices"]
            with setup.send(CHAT_PATH, {**ENDLESS, "n": 4}):
                wait_until(lambda setup=setup: setup.total("kvasir_engine_running_sequences") == 4, "the choices")
                self.assertEqual(setup.front.post(CHAT_PATH, {**SHORT, "seed": 1}, bearer("bob"))["choices"], wanted)
                self.assertEqual(setup.total("kvasir_engine_yields_total"), 1)
                wait_until(lambda setup=setup: setup.total("kvasir_engine_running_sequences") == 4, "the choice that gave way")
                self.assertEqual(setup.total("kvasir_engine_recomputed_tokens_total"), 0)

    def test_min_priority_caps_a_key_wherever_it_is_checked(self):
        keys = ("--api-key-file", self.file("keys", '"ann" min-priority=-2\n"bob"\n"low" min-priority=5\n'))
        for setup in (self.alone(*keys), self.parent(*keys), self.routed([self.alone().front], *keys)):
            for number, (key, asked, wanted) in enumerate((("ann", -9, -2), ("ann", 3, 3), ("bob", -9, -9), ("low", 0, 5))):
                headers = {**bearer(key), "X-Request-Id": f"r{number}", "X-Kvasir-Min-Priority": "-100"}
                setup.front.post(CHAT_PATH, {**SHORT, "priority": asked}, headers)
                log = setup.workers[0].log_lines
                line = wait_until(lambda log=log, number=number: [one for one in log() if f" id=r{number} " in one and "priority=" in one],
                                  "the server's line")[0]
                self.assertIn(f" priority={wanted} ", line)
        for line, says in (("'a' min-priority=high", "integer"), ("'a' min-priority=", "integer"), ("'a' min-priority=3000000000", "integer"),
                           ("'a' min-priority=0 min-priority=1", "twice")):
            self.fails("serve", self.plain, "--api-key-file", str(self.file("keys", line)), says=["keys:1", says])

    def test_the_body_of_a_wrong_key_is_not_decompressed(self):
        damaged = gzip.compress(json.dumps(SHORT).encode())[:-9]
        for setup in (self.alone(*self.KEYS), self.parent(*self.KEYS), self.routed([self.alone().front], *self.KEYS)):
            for key, status in (("ann", 400), ("eve", 401)):
                self.assertEqual(setup.front.request("POST", CHAT_PATH, damaged, {**bearer(key), "Content-Encoding": "gzip"})[0], status)

    def test_only_a_models_sole_user_unloads_it(self):
        setup = self.parent(*self.KEYS)

        def unload(key):
            setup.front.post("/api/generate", {"model": "tiny", "keep_alive": 0}, bearer(key))
            return setup.total("kvasir_model_loaded"), setup.total("kvasir_model_declined_unloads_total")

        setup.front.post(CHAT_PATH, SHORT, bearer("ann"))
        self.assertEqual(unload("bob"), (1, 1))
        unload("ann")
        wait_until(lambda: setup.total("kvasir_model_loaded") == 0, "the unloading")

    def test_a_long_request_delays_a_models_new_version_but_not_another_key(self):
        file = pathlib.Path(shutil.copy(self.plain, self.file("tiny.gguf")))
        server = self.enterContext(Server("--all", "--models-dir", file.parent, "--threads", 1, "--ctx", 60000, "--kv-memory", "32M",
                                          "--kv-disk", "off", *self.KEYS, env=clean_environment(HF_HUB_CACHE=HOME.name)))
        setup = Setup(server)
        # The parent may take eleven seconds to give up on the request, and a fast machine needs little more for one choice.
        with setup.send(CHAT_PATH, {**ENDLESS, "n": 4}):
            wait_until(lambda: setup.total("kvasir_engine_running_sequences") == 4, "the long request")
            pathlib.Path(shutil.copy(self.plain, file.with_suffix(".new"))).rename(file)
            wait_until(lambda: server.post(CHAT_PATH, SHORT, bearer("bob")) and "tiny keeps its old version" in server.log_text(),
                       "an answer beside the long request")
            self.assertEqual(setup.total("kvasir_model_starts_total"), 1)
        wait_until(lambda: "because it has a new version" in server.log_text(), "the unloading")

    def test_no_break_spaces_in_a_list_do_not_change_its_keys(self):
        config = self.file("config.ini", "[serve]\napi-key = [\u00a0\"ann\"\u00a0,\u00a0\"bob\",\u202f'eve']\u00a0# three\n"
                           'served-model-name = \u6a21\u578b"a"\n')  # Letters may precede a quote.
        server = self.server("--config", config)
        self.assertEqual([server.request("GET", "/v1/models", None, bearer(key))[0] for key in ("ann", "bob", "eve", '"bob"')],
                         [200, 200, 200, 401])
        config.write_text('[serve]\napi-key = ["ann",\u2005"bob"]\n')
        self.fails("serve", self.plain, "--config", str(config), says=["config.ini:2", "before a quote"])

    def test_a_long_query_has_the_tokens_that_it_has_as_a_part_of_the_document(self):
        # A query that ends with "!" stands after the document.
        template = self.file("pair.jinja", "{% for m in (messages[::-1] if messages[0].content.endswith('!') else messages) "
                                           "if m.role in ('query', 'document') %}{{ m.content }}{% endfor %}?")
        server = self.enterContext(Server(small_model(), "--threads", 1, "--kv-memory", "32M", "--kv-disk", "off", "--chat-template", template))

        def ranked(query, documents):
            reply = server.post("/v1/rerank", {"query": query, "documents": documents, "return_documents": False})
            return reply["results"], reply["usage"]["total_tokens"]

        for query in ("Ships leave the harbour, " * 45 + "internation", "=" * 1201, "word" + " " * 1100):
            documents = ["al waters", "=== 12", "  x"]
            self.assertEqual(ranked(query, documents), ranked(query[:4], [query[4:] + text for text in documents]), query[:9])
        for query in ("al ships, " * 110 + "go!", "=" * 1201 + "!", " " * 1100 + "word!"):
            documents = ["Internation", "12 ===", "x  "]
            self.assertEqual(ranked(query, documents), ranked("!", [text + query[:-1] for text in documents]), query[:9])


class RetriesTest(FairCase):
    def test_a_greedy_answer_always_continues_and_a_sampled_loop_never(self):
        for name, setup in itertools.islice(self.setups(context=60000), 3):
            for fields, wanted in (({"temperature": 0}, [False] + [True] * 5), ({"seed": 1}, [False, True])):
                self.assertEqual([self.resumes(setup, {**LOOP, **fields}) for _ in wanted], wanted, name)
            if name == "alone":  # A busy router may have read too little of the loop.
                self.assertEqual([self.resumes(setup, LOOP) for _ in "ab"], [False, False])

    def test_a_loop_starts_afresh_behind_a_router_or_parent(self):
        for name, setup in itertools.islice(self.setups(context=60000), 1, None):
            with setup.send(CHAT_PATH, LOOP):
                wait_until(lambda setup=setup: Setup(setup.front).total("kvasir_route_answer_tokens_total") > 100, "the loop")
            # The answer is kept before the engine's step ends, and the attempt is counted after it.
            wait_until(lambda setup=setup: setup.total(REPLIES, '"499"') == 1, "the end of the attempt")
            self.assertEqual(setup.total("kvasir_api_abandoned_answers"), 1, name)
            self.assertFalse(self.resumes(setup, LOOP), name)

    def test_a_retry_pays_for_the_kv_that_it_computes_again(self):
        def trial(setup, evicts, salt):
            def charged():
                counts = (Setup(setup.front).total(f"{prefix}_{kind}_tokens_total", "key-0") for kind in ("prompt", "cached"))
                return next(counts) - next(counts)

            prefix = "kvasir_api_key" if setup.front is setup.workers[0] else "kvasir_route_key"
            body = {**LONG, "seed": 1, "max_tokens": 1500, "cache_salt": salt}
            start = setup.total(GENERATED)
            setup.abandon(CHAT_PATH, body)
            if setup.total(GENERATED) - start == body["max_tokens"]:
                raise TooLate  # The retry would need no KV.
            for other in "abcdef" * evicts:
                setup.front.post("/v1/completions", {"prompt": other * 2000, "max_tokens": 1, "cache_salt": salt}, bearer("bob"))
            before, recomputed = charged(), setup.total("kvasir_engine_recomputed_tokens_total")
            self.assertGreater(setup.resumed(body), 0)
            recomputed = setup.total("kvasir_engine_recomputed_tokens_total") - recomputed
            self.assertEqual(recomputed > 300, evicts)
            wait_until(lambda: charged() - before == recomputed, "the charge")

        def small(*args):
            return self.enterContext(Server(self.plain, "--served-model-name", "tiny", "--threads", 1, "--ctx", 2048, "--max-batch", 1,
                                            "--kv-evict", "lru", "--kv-disk", "off", *args))

        for setup in (Setup(small(*self.KEYS)), self.routed([small()], *self.KEYS)):
            for evicts in (False, True):
                in_time(lambda salt, setup=setup, evicts=evicts: trial(setup, evicts, salt))

    def test_after_a_restart_only_an_answer_that_is_known_to_be_uncleared_resumes(self):
        def start(disk, models, port):
            return self.enterContext(Server(*models, "--threads", 1, "--ctx", 60000, "--kv-memory", "32M", "--kv-disk", disk, port=port))

        tiny = self.file("tiny.gguf")
        tiny.symlink_to(self.plain)
        bodies, cases = [{**ENDLESS, "seed": 1, "cache_salt": salt} for salt in ("cleared", "kept")], []
        for disk, models, wanted in ((self.file("kv"), [tiny], [False, True]), (self.file("kv"), [tiny, self.recurrent], [False, True]),
                                     ("off", [tiny], [False, False])):
            setup = self.routed([start(disk, models, free_port())])
            for body in bodies:
                setup.abandon(CHAT_PATH, body)
            cases.append((setup, disk, models, wanted))
        # A server dates an answer by the age that the router sends, so too late by the retry's travel time.
        # That is why no clear follows its answer at once.
        for setup, disk, models, wanted in cases:
            (server,) = setup.workers
            server.post("/v1/kv/clear", {"cache_salt": "cleared"})
            server.terminate()
            server.process.wait()
            setup.workers = [start(disk, models, server.port)]
            wait_until(lambda setup=setup: setup.front.request("POST", CHAT_PATH, SHORT)[0] == 200, "the new server")
            self.assertEqual([self.resumes(setup, body) for body in bodies], wanted, (disk, models))

    def test_an_answer_survives_a_swap_and_a_request_that_waits_for_its_model_is_kept_alive(self):
        limits = ("--models-max", 1, "--reply-keepalive", 0.001)
        parent = self.parent(*limits, context=60000)
        for setup in (parent, self.routed([parent.front], *limits[2:])):
            body = {**ENDLESS, "seed": 1, "cache_salt": str(setup.front.port)}
            with Stream(setup.front, CHAT_PATH, body) as busy:
                self.assertEqual(busy.open(), 200)
                wait_until(lambda: parent.total("kvasir_engine_running_sequences") == 1, "the first request")
                relayed = Setup(setup.front).total("kvasir_route_answer_tokens_total")
                waiting = self.enterContext(Stream(setup.front, CHAT_PATH, {**SHORT, "model": "plain", "stream": False}))
                self.assertEqual((waiting.open(), waiting.reply.read(1)), (200, b" "))
                wait_until(lambda setup=setup, relayed=relayed: Setup(setup.front).total("kvasir_route_answer_tokens_total") > relayed,
                           "a token")
            self.assertEqual(json.load(waiting.reply)["usage"]["completion_tokens"], 4)
            with Stream(setup.front, CHAT_PATH, body) as retry:
                self.assertEqual(retry.open(), 200)
                wait_until(lambda: parent.total("kvasir_api_resumed_tokens_total") > 0, "the resumed answer")
            setup.front.post(CHAT_PATH, {**SHORT, "model": "plain"})


class CacheTest(FairCase):
    def test_each_cut_that_a_long_question_causes_is_read_ahead(self):
        server = self.server("--truncation", "auto", "--read-ahead", "on", context=4096)
        messages, cuts, earlier = [], 0, 0
        for turn in range(30):
            messages.append({"role": "user", "content": f"Question {turn:02}. " * (20 + turn % 3)})
            body = {"messages": messages, "max_tokens": 20}
            tokens = server.post("/v1/kv/find", body)["prompt_tokens"]
            if tokens < earlier:
                cuts += 1
                known = tokens - len(messages[-1]["content"]) - 40  # A byte is a token, and the template adds some.
                wait_until(lambda body=body, known=known: server.post("/v1/kv/find", body)["cached_tokens"]["memory"] >= known,
                           "the KV of the cut chat")
            earlier = tokens
            reply = server.chat(messages, max_tokens=20, logit_bias={str(ord("a")): 100})
            messages.append({"role": "assistant", "content": reply["choices"][0]["message"]["content"]})
        self.assertGreaterEqual(cuts, 2)

    def test_run_says_why_saved_kv_was_not_loaded(self):
        disk = self.file("kv")

        def run(*args):
            return self.works("run", self.plain, "--threads", "1", "--kv-disk", str(disk), "-n", "1", "-p", "A ship left. " * 20, *args)

        def damage():
            for path in (path for path in disk.glob("*/*") if path.is_file() and path.stat().st_size > 4096):
                data = bytearray(path.read_bytes())
                data[4096] ^= 0xFF  # The first byte after the header.
                path.write_bytes(data)

        self.assertEqual(json.loads(run("--json").stdout)["not_loaded"], {"disk": "not_held"})
        again = json.loads(run("--json").stdout)
        self.assertEqual((again["cached_tokens"], again.get("not_loaded")), (again["prompt_tokens"] - 1, None))
        saved = self.file("saved")
        damage()
        shutil.copytree(disk, saved)
        damaged = json.loads(run("--json").stdout)
        self.assertEqual((damaged["cached_tokens"], damaged["not_loaded"]), (0, {"disk": "load_failed"}))
        shutil.copytree(saved, disk, dirs_exist_ok=True)
        self.assertIn("not loaded from disk: load_failed", run().stderr.decode())


if __name__ == "__main__":
    unittest.main()
