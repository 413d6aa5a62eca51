"""Several models behind one command: they load on demand, take turns, and keep their KV."""

import json
import os
import pathlib
import re
import shutil
import signal
import unittest
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from cli_harness import SMOLLM2, clean_environment, gguf_file, kvasir, need, wait_until
from server_harness import Server, Stream
from support.metrics import states_of
from support.route_harness import ANSWERS, FleetTest, children_of, key, story

PROMPT = story("kept")
WHOLE = len(PROMPT) // 16 * 16
ENDLESS = {"prompt": "Go", "max_tokens": 8000, "ignore_eos": True, "temperature": 1.5, "seed": 7}


def is_alive(process_id):
    try:
        return pathlib.Path(f"/proc/{process_id}/stat").read_text().rsplit(") ", 1)[1][0] != "Z"
    except OSError:
        return False


def ask(server, model, who=None):
    """The answer, or the status and message of a refusal."""
    body = {"model": model, "messages": [{"role": "user", "content": "Hi"}], "temperature": 0}
    status, _, reply = server.request("POST", "/v1/chat/completions", body, key(who))
    return reply["choices"][0]["message"]["content"] if status == 200 else (status, reply["error"]["message"])


class ModelsTest(FleetTest):
    def parent(self, *options, more=(), config=""):
        settings = pathlib.Path(self.folder, "config.ini")
        settings.write_text(config)
        return self.server(self.models["blue"], *more, "--config", settings, *options, disk="disk")

    def copy(self, name):
        return shutil.copy(self.models["red"], os.path.join(self.folder, name + ".gguf"))

    def test_a_small_model_stays_beside_a_large_one_if_it_keeps_its_context(self):
        for name in ANSWERS:
            server = self.parent("--available-memory", "4G", config=f"[model {name}]\nkv-memory = 3150M\n")
            self.assertEqual([ask(server, each) for each in [*ANSWERS] * 2], [*ANSWERS.values()] * 2)
            self.assertEqual(states_of(server), {"red": "loaded", "blue": "loaded"})
            self.assertEqual([model["max_model_len"] for model in server.request("GET", "/v1/models")[2]["data"]], [8192, 8192])
            self.assertNotIn("unloading", server.log_text())

    def test_the_context_that_is_listed_before_a_load_is_the_one_after_it(self):
        need(SMOLLM2)
        with Server(SMOLLM2, self.models["red"], "--available-memory", "380M", "--threads", 4, "--kv-disk", "off") as server:
            def context():
                return server.request("GET", "/v1/models")[2]["data"][0]["max_model_len"]

            before = context()
            self.assertLess(before, 8192)
            self.assertEqual(server.post("/tokenize", {"content": "Hi"})["max_model_len"], before)
            self.assertEqual(context(), before)

    def test_models_load_on_demand_and_the_least_recently_used_one_leaves(self):
        server = self.parent("--models-max", 2, more=[self.copy("third")], config="[model blue]\nctx = 512\n")
        self.assertEqual(states_of(server), {"red": "unloaded", "blue": "unloaded", "third": "unloaded"})
        self.assertEqual(ask(server, self.models["red"])[0], 404)
        self.assertEqual([server.request("GET", path)[0] for path in ("/favicon.ico", "/health", "/metrics")], [404, 200, 200])
        self.assertEqual(children_of(server), {})
        self.assertEqual([ask(server, name) for name in ("red", "blue", "red", "third")],
                         [ANSWERS[name] for name in ("red", "blue", "red", "red")])
        self.assertEqual(states_of(server), {"red": "loaded", "blue": "unloaded", "third": "loaded"})
        self.assertEqual([model["max_model_len"] for model in server.request("GET", "/v1/models")[2]["data"]], [8192, 512, 8192])
        metrics = server.metrics()
        self.assertEqual([metrics[f'kvasir_model_requests_total{{model="{name}"}}'] for name in ANSWERS], [2, 1])
        self.assertGreater(metrics['kvasir_engine_steps_total{model="red"}'], 0)
        self.assertTrue(1 <= metrics['kvasir_engine_workers{model="red"}'] <= metrics['kvasir_engine_max_workers{model="red"}'])
        children = children_of(server)
        self.assertEqual(set(children), {"red", "third"})
        server.process.kill()
        wait_until(lambda: not any(map(is_alive, children.values())), "the end of the children")

    def test_a_swap_keeps_kv_pins_and_responses_and_a_clear_reaches_a_sleeping_model(self):
        server = self.parent("--models-max", 1, "--api-key", "ann-secret", "--api-key", "ben-secret")
        for who in ("ann-secret", "ben-secret"):
            self.cached(server, PROMPT, who, model="red")
        pin = server.post("/v1/kv/pin", {"model": "red", "prompt": PROMPT}, key("ann-secret"))
        response = server.post("/v1/responses", {"model": "red", "input": "Hi"}, key("ann-secret"))
        self.assertEqual(ask(server, "blue", "ann-secret"), ANSWERS["blue"])
        self.assertEqual(ask(server, "red", "wrong")[0], 401)
        self.assertEqual(list(children_of(server)), ["blue"])  # So no key stands on its command line.
        port = re.findall(r"server=\"?(http://127\.0\.0\.1:\d+)", server.log_text())[-1]
        with self.assertRaises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(urllib.request.Request(port + "/v1/models", headers=key("ann-secret")))
        self.assertEqual(caught.exception.code, 403)
        self.assertEqual(server.post("/v1/kv/clear", {}, key("ben-secret"))["not_reached"], [])
        self.assertEqual(self.cached(server, PROMPT, "ben-secret", model="red"), 0)
        self.assertEqual(server.post("/v1/kv/unpin", {"model": "red", "hash": pin["hash"]}, key("ann-secret"))["hash"], pin["hash"])
        server.terminate()
        self.assertEqual(server.process.wait(), 0)

        single = self.server("--api-key", "ann-secret", "--store-wait-ms", 60000, disk="disk")
        self.assertGreaterEqual(self.cached(single, PROMPT + " more", "ann-secret"), WHOLE)
        again = self.parent("--models-max", 1, "--api-key", "ann-secret", "--store-wait-ms", 60000)
        ask(again, "blue", "ann-secret")
        self.assertEqual(again.request("GET", "/v1/responses/" + response["id"], None, key("ann-secret"))[2], response)
        self.assertGreaterEqual(self.cached(again, PROMPT + " more", "ann-secret", model="red"), WHOLE)

    def test_another_model_continues_a_response(self):
        def go_on(server, model, previous):
            return server.post("/v1/responses", {"model": model, "input": "Hi", "previous_response_id": previous})

        def tokens_after(*models):
            items = [{"role": role, "content": text} for model in models for role, text in (("user", "Hi"), ("assistant", ANSWERS[model]))]
            body = {"model": "blue", "input": [*items, {"role": "user", "content": "Hi"}]}
            return server.post("/v1/responses/input_tokens", body)["input_tokens"]

        server = self.parent("--models-max", 1)
        first = go_on(server, "red", None)
        second = go_on(server, "blue", first["id"])
        self.assertEqual((second["model"], second["previous_response_id"]), ("blue", first["id"]))
        self.assertEqual(second["usage"]["input_tokens"], tokens_after("red"))
        self.assertEqual(go_on(server, "blue", second["id"])["usage"]["input_tokens"], tokens_after("red", "blue"))
        server.terminate()
        self.assertEqual(server.process.wait(), 0)

        server = self.parent("--models-max", 1)  # It does not know which model has the response.
        self.assertEqual(go_on(server, "blue", first["id"])["usage"]["input_tokens"], second["usage"]["input_tokens"])
        status, _, reply = server.request("POST", "/v1/responses", {"model": "blue", "input": "Hi", "previous_response_id": "resp_" + "0" * 16})
        self.assertEqual((status, reply["error"]["code"]), (400, "previous_response_not_found"))

    def test_requests_for_models_that_exclude_each_other_all_get_their_turn(self):
        server = self.parent("--models-max", 1)
        answered = []

        def keep_busy():
            while not answered:
                self.assertEqual(ask(server, "red"), ANSWERS["red"])

        ask(server, "red")
        with ThreadPoolExecutor(3) as pool:
            others = [pool.submit(keep_busy) for _ in range(3)]
            answered.append(ask(server, "blue"))
        self.assertEqual((answered, [other.result() for other in others]), ([ANSWERS["blue"]], [None] * 3))

    def test_a_stream_goes_on_after_a_crash_and_is_not_cut_off_for_another_model(self):
        server = self.parent("--models-max", 1)
        body = {**ENDLESS, "model": "blue", "max_tokens": 1500}
        whole = server.post("/v1/completions", body)["choices"][0]["text"]
        with Stream(server, "/v1/completions", body) as stream, ThreadPoolExecutor(1) as pool:
            self.assertEqual(stream.open(), 200)
            events = stream.events()
            first = next(events)
            os.kill(children_of(server)["blue"], signal.SIGKILL)
            other = pool.submit(ask, server, "red")
            self.assertEqual("".join(event["choices"][0]["text"] for event in (first, *events) if event != "[DONE]"), whole)
            self.assertEqual(other.result(), ANSWERS["red"])
        os.kill(children_of(server)["red"], signal.SIGKILL)
        self.assertEqual(ask(server, "red"), ANSWERS["red"])

    def test_a_waiting_stream_shows_life(self):
        server = self.parent("--models-max", 1)
        ask(server, "red")
        slow = children_of(server)["red"]
        os.kill(slow, signal.SIGSTOP)
        with Stream(server, "/v1/chat/completions", {"model": "blue", "messages": [{"role": "user", "content": "Hi"}],
                                                     "temperature": 0}) as stream:
            self.assertEqual((stream.open(), stream.reply.readline()), (200, b": loading\n"))
            self.assertEqual(states_of(server)["blue"], "loading")
            os.kill(slow, signal.SIGCONT)
            deltas = [event["choices"][0]["delta"] for event in stream.events() if event != "[DONE]"]
        self.assertEqual("".join(delta.get("content") or "" for delta in deltas), ANSWERS["blue"])

    def test_a_model_takes_all_requests_that_have_waited_for_it(self):
        server = self.parent("--models-max", 1, "--max-batch", 4, "--max-queue", 0)
        ask(server, "red")
        os.kill(slow := children_of(server)["red"], signal.SIGSTOP)
        begun = [{"role": role, "content": "Hi"} for role in ("user", "assistant", "user")]
        # The new chats take longer to tokenize, so the next turns tend to reach the engine first.
        new, waiting = [{"role": "user", "content": "Hi " * 2000}], []
        with ThreadPoolExecutor(8) as pool:
            for messages in new, begun:
                waiting += [pool.submit(server.chat, messages, model="blue", max_tokens=500, ignore_eos=True) for _ in range(4)]
                wait_until(lambda: len(server.request("GET", "/v1/requests")[2]["data"]) == len(waiting), "the waiting requests")
                self.assertEqual(server.request("POST", "/v1/chat/completions", {"model": "blue", "messages": messages})[0], 429)
            os.kill(slow, signal.SIGCONT)
        self.assertEqual([one.result()["usage"]["completion_tokens"] for one in waiting], [500] * 8)

    def test_memory_decides_too_and_a_model_that_cannot_start_says_why(self):
        mib = int(re.search(r"models in (\d+) MiB", self.parent().output())[1])
        broken = pathlib.Path(self.folder, "broken.gguf")
        broken.write_bytes(pathlib.Path(self.models["red"]).read_bytes()[:1000])
        server = self.parent(more=[broken, self.copy("huge")], config="".join(
            f"[model {name}]\nkv-memory = {share}M\n" for name, share in (("huge.gguf", mib), ("red", mib // 2), ("blue", mib // 2))))
        for _ in range(2):
            self.assertRegex(ask(server, "broken")[1], "does not start: .*broken.gguf")
        self.assertRegex(ask(server, "huge")[1], r"needs \d+ \w+ of memory .* only \d+ \w+")
        self.assertEqual([ask(server, name) for name in ANSWERS], list(ANSWERS.values()))
        self.assertEqual(list(children_of(server)), ["blue"])
        self.assertIn("broken does not start, and is not tried again for 10 s", server.log_text())

    def test_a_single_model_sleeps_and_wakes(self):
        server = self.server("--sleep-idle-seconds", "0.2", "--store-wait-ms", 60000, "--served-model-name", "a", "b", disk="disk")
        self.cached(server, PROMPT, model="any")
        wait_until(lambda: not children_of(server), "the sleep")
        self.assertEqual(states_of(server), {"a": "unloaded", "b": "unloaded"})
        self.assertGreaterEqual(self.cached(server, PROMPT + " more", model="b"), WHOLE)

    def test_all_offers_what_the_list_shows(self):
        kept = pathlib.Path(self.folder, "quantized", "mine")
        kept.mkdir(parents=True)
        shutil.copy(self.models["blue"], kept / "Q8_0-0123456789abcdef.gguf")
        environment = clean_environment(HF_HUB_CACHE=self.folder)
        listed = json.loads(kvasir("list", "--json", "--models-dir", self.folder, env=environment).stdout)["models"]
        server = self.enterContext(Server("--all", "--models-dir", self.folder, "--kv-disk", "off", "--ctx", 512, env=environment))
        self.assertEqual(list(states_of(server)), [model["name"] for model in listed])
        self.assertEqual(ask(server, "mine:Q8_0"), ANSWERS["blue"])

    def test_files_of_other_programs_leave_unknown_names_to_a_single_kept_model(self):
        self.copy("other")
        pathlib.Path(self.folder, "unfinished.gguf").write_bytes(b"GGUF")
        for name in ("mine", "second"):
            kept = pathlib.Path(self.folder, "quantized", name)
            kept.mkdir(parents=True)
            shutil.copy(self.models["blue"], kept / "Q8_0-0123456789abcdef.gguf")
            with Server("--all", "--models-dir", self.folder, "--kv-disk", "off", "--ctx", 512, "--threads", 1,
                        env=clean_environment(HF_HUB_CACHE=self.folder + "/none")) as server:
                self.assertEqual(ask(server, "unfinished")[0], 404)
                if name == "mine":
                    self.assertEqual([ask(server, "gpt-4"), ask(server, "other")], [ANSWERS["blue"], ANSWERS["red"]])
                else:
                    self.assertEqual(ask(server, "gpt-4")[0], 404)

    def test_all_follows_the_files_of_the_models_folder(self):
        self.copy("first")
        settings, below = pathlib.Path(self.folder, "config.ini"), pathlib.Path(self.folder, "owner", "repo")
        settings.write_text("[model owner/repo/late]\nctx = 256\n")
        server = self.enterContext(Server("--all", "--models-dir", self.folder, "--kv-disk", "off", "--ctx", 512, "--threads", 1,
                                          "--config", settings, env=clean_environment(HF_HUB_CACHE=self.folder + "/none")))
        settings.write_text("broken")
        below.mkdir(parents=True)
        (below / "cycle").symlink_to(self.folder)
        whole = pathlib.Path(self.models["blue"]).read_bytes()
        (below / "late.gguf").write_bytes(whole[:-999])
        self.assertEqual([ask(server, name)[0] for name in ("owner/repo/late", "late")], [404, 404])
        self.assertIn("owner/repo/late is not offered", server.log_text())
        (below / "late.gguf").write_bytes(whole)
        self.assertEqual([ask(server, name) for name in ("owner/repo/late", "late", "late.gguf")], [ANSWERS["blue"]] * 3)
        self.assertEqual(server.request("GET", "/v1/models/owner/repo/late")[2]["max_model_len"], 256)
        os.rename(os.path.join(self.folder, "first.gguf"), os.path.join(self.folder, "late.gguf"))
        self.assertEqual(ask(server, "first")[0], 404)
        self.assertEqual(states_of(server), {"owner/repo/late": "loaded", "late": "unloaded"})
        self.assertEqual((ask(server, "first")[0], ask(server, "late"), ask(server, "late.gguf")), (404, ANSWERS["red"], ANSWERS["red"]))
        self.assertEqual(server.post("/v1/kv/clear", {})["not_reached"], [])
        server.terminate()
        self.assertEqual(server.process.wait(), 0)

    def test_the_next_model_becomes_the_default_if_the_first_is_deleted(self):
        first = self.copy("a")
        shutil.copy(self.models["blue"], self.folder)
        server = self.enterContext(Server("--all", "--models-dir", self.folder, "--kv-disk", "off", "--ctx", 512, "--threads", 1,
                                          env=clean_environment(HF_HUB_CACHE=self.folder + "/none")))
        os.remove(first)
        self.assertEqual(ask(server, None), ANSWERS["blue"])

    def test_the_context_is_known_before_a_model_loads_even_if_memory_limits_it(self):
        server = self.enterContext(Server(*self.models.values(), "--kv-memory", "256K", "--kv-disk", "off", "--threads", 1))
        before = server.request("GET", "/v1/models/red")[2]
        self.assertEqual((children_of(server), before["architecture"]["input_modalities"]), ({}, ["text"]))
        ask(server, "red")
        after = server.request("GET", "/v1/models/red")[2]
        self.assertIn("temperature", before["default_sampling"])
        self.assertEqual(after, before | {"status": {"value": "loaded"}})
        self.assertIn("has room for only", server.log_text())

    def test_a_section_counts_in_any_spelling_or_is_reported(self):
        paths = [self.copy(name) for name in "abcd"]
        os.symlink(paths[3], os.path.join(self.folder, "link"))
        headings = ['model "a.gguf"', "Model.'B'", f"model   {os.path.relpath(paths[2])}", f"model {self.folder}/link", "model ed"]
        server = self.parent(more=paths, config="".join(f"[{heading}]\nctx = 512\n" for heading in headings))
        self.assertEqual([model["max_model_len"] for model in server.request("GET", "/v1/models")[2]["data"]], [8192] * 2 + [512] * 4)
        self.assertEqual(re.findall(r"(config.ini:\d+): (.*) fits no model", server.log_text()), [("config.ini:10", "[model ed]")])

    def test_a_section_adds_to_the_lists_of_the_command_line_and_leaves_other_settings_alone(self):
        template = pathlib.Path(self.folder, "template.jinja")
        template.write_text("{{ a }}{{ b }}{{ c }}{{ messages[0].content }}")
        config = """[model blue]\nchat-template-kwargs = '{"b": 2, "c": 2}'\n[model blue.gguf]\nchat-template-kwargs = '{"c": 3}'\n"""
        server = self.parent("--chat-template", template, "--chat-template-kwargs", '{"a": 1, "b": 1, "c": 1}', config=config)
        for model, start in (("red", "111"), ("blue", "123")):
            reply = server.post("/apply-template", {"model": model, "messages": [{"role": "user", "content": "Hi"}]})
            self.assertEqual(reply["prompt"], start + "Hi")

    def test_the_service_links_of_kubernetes_are_no_settings(self):
        links = clean_environment(KVASIR_PORT="tcp://127.0.0.1:1", KVASIR_SERVICE_PORT="1")
        with Server(self.models["red"], "--ctx", 512, "--kv-disk", "off", env=links) as server:
            self.assertEqual(states_of(server), {"red": "loaded"})

    def test_the_refusal_of_a_file_of_ollama_says_so(self):
        keys, tensors = gguf_file.read(pathlib.Path(self.models["red"]))
        lacking = {name: value for name, value in keys.items() if not name.endswith("epsilon")}
        for name, own_keys, more, is_ollamas in (
                ("plain.gguf", lacking, [], False), ("sha256-01", lacking, [], True), ("a.gguf", lacking, ["v.blk.0.ln1.weight"], True),
                ("b.gguf", lacking, ["blk.0.ssm_dt"], True), ("c.gguf", keys | {"general.architecture": [gguf_file.STRING, "gptoss"]}, [], True)):
            path = pathlib.Path(self.folder, name)
            path.write_bytes(gguf_file.file_bytes(own_keys, tensors | dict.fromkeys(more, tensors["output_norm.weight"])))
            done = kvasir("run", str(path), "Hi")
            self.assertEqual((done.returncode, b"Ollama" in done.stderr), (2, is_ollamas), done.stderr)

    def test_a_name_needs_no_type_and_a_hash_no_model(self):
        server = self.parent(config="[model blue]\nserved-model-name = some/blue:Q8_0\n")
        self.assertEqual((ask(server, "some/blue"), ask(server, "some/blue:F16")[0]), (ANSWERS["blue"], 404))
        self.cached(server, PROMPT, model="some/blue")
        pin = server.post("/v1/kv/pin", {"model": "some/blue", "prompt": PROMPT})
        self.assertEqual(server.post("/v1/kv/unpin", {"hash": pin["hash"]})["hash"], pin["hash"])

    def test_mistakes_are_found_at_the_start(self):
        red, blue = self.models.values()
        settings = pathlib.Path(self.folder, "config.ini")
        settings.write_text("[model red]\napi-key = other\n")
        for words, said in (((red, "--api-key", "one", "hush"), "needs its own --api-key"),
                            (("--api-key", "one", "hush", red), "needs its own --api-key"),
                            (("--all", "--api-key", "one", "hush"), "needs its own --api-key"),
                            ((red, red), "two models are called red"),
                            ((red, blue, "--kv-remote", "ftp://store"), "must begin with redis://"),
                            ((red, blue + "x"), "blue.ggufx"),
                            ((red, blue, "--served-model-name", "a"), "[model MODEL]"),
                            ((red, blue, "--config", str(settings)), "config.ini:2: api-key is the same for all models")):
            with self.subTest(said):
                done = kvasir("serve", *words, "--port", "0")
                self.assertEqual((done.returncode, said in done.stderr.decode(), b"hush" in done.stderr), (2, True, False), done.stderr)


if __name__ == "__main__":
    unittest.main()
