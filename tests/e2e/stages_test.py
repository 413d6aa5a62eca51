"""One model on several processes: the answers and the saved KV are those of one server, whatever fails."""

import concurrent.futures
import contextlib
import http.client
import json
import random
import signal
import time
import unittest
from typing import Any

from cli_harness import freeze, make_certificate
from server_harness import Router, Server, Stream
from support.family_logits import golden_family
from support.fault_proxy import TcpProxy
from support.models import family_folder, image_folder
from support.ports import free_port
from support.stages import Stage, StagesCase, addresses, ask, tokens

REFUSED = {"gemma4_e": "gemma4", "inkling2_loop": "inkling2"}
ONE_STAGE = {"qwen4_exp"}  # The server keeps three of its four layers, up to the n-gram table.
KV_TYPES = ("f16", "int8", "int4", "r8", "k=int8,v=int4")


class Families(StagesCase):
    def check(self, family: str, kv_type: str) -> None:
        model = self.model(family)
        stages = [self.stage(model) for _ in range(1 if family in ONE_STAGE else 2)]
        first, second = tokens(1), tokens(1)[:70] + tokens(2, 60)

        def options(disk: str) -> list[object]:
            return ["--kv-type", kv_type, "--max-batch-tokens", 40, "--kv-disk", self.work / disk]

        def answers(server: Server) -> list[Any]:
            return [ask(server, first)[0], ask(server, second, n=2, temperature=1)[0],
                    ask(server, tokens(3, 50), echo=True, max_tokens=1)[0],
                    server.post("/v1/embeddings", {"input": [tokens(4, 50)], "add_special_tokens": False})["data"]]

        with self.serve(model, [], *options("one")) as server:
            expected = answers(server)
        for count, disk in ((1, "two"), (2, "three")):
            with self.serve(model, stages[:count], *options(disk)) as server:
                self.assertEqual(answers(server), expected, disk)
        for readers, disk in ((stages, "one"), ([], "three")):
            with self.serve(model, readers, *options(disk)) as server:
                answer, cached = ask(server, first)
                self.assertEqual(answer, expected[0], disk)
                self.assertGreater(cached["disk"], 100, disk)

    def test_the_other_families_are_refused_by_name(self) -> None:
        for family, name in REFUSED.items():
            model = str(self.model(family))
            says = ["stages do not support", name, "serve it on one machine"]
            self.fails("stage", model, "--listen", f"127.0.0.1:{free_port()}", says=says)
            self.fails("serve", model, "--port", "0", "--stages", f"127.0.0.1:{free_port()}", says=says)


def add_test(family: str, kv_type: str) -> None:
    setattr(Families, f"test_{family}_has_the_bits_of_one_server", lambda self: self.check(family, kv_type))


for number, golden in enumerate(sorted(family_folder.GOLDEN.glob("*.json"))):
    if golden.stem not in REFUSED:
        is_latent = golden_family(golden.stem)["config"].get("kv_lora_rank") or golden.stem == "mistral4"
        add_test(golden.stem, "f16" if is_latent else KV_TYPES[number % len(KV_TYPES)])


def saved_blocks(folder):
    return {path.name: path.read_bytes() for path in folder.rglob("*") if len(path.name) == 64 and path.is_file()}


class Cuts(StagesCase):
    def check_each_cut(self, model, cuts, answers, *options):
        """The judge of the answers and of the saved bytes is one server."""
        stage = self.stage(model)
        results = []
        for cut in ("", *cuts):
            disk = self.work / f"{model.name}.kv{cut}".replace(",", "-")
            with self.serve(model, [stage] * bool(cut), *["--stage-layers", cut] * bool(cut), "--kv-disk", disk, *options) as server:
                found = answers(server)
            results.append((found, saved_blocks(disk)))
            self.assertTrue(results[-1][1])
            self.assertEqual(results[-1], results[0], f"{model.name}, {cut}")

    def test_qwen4_has_the_logits_and_the_saved_bytes_of_one_server(self):
        for family, cuts in (("qwen4", ("1,3", "2,2", "3,1")), ("qwen4_exp", ("3,1",))):
            model = self.model(family)
            self.check_each_cut(model, cuts, lambda server: ask(server, tokens(1))[0], "--max-batch-tokens", 40)
        self.refused(model, "--stages", addresses(self.stage(model)), "--stage-layers", "2,2", says=["needs the first 3 layers"])

    def test_images_have_the_logits_and_the_saved_bytes_of_one_server(self):
        def answers(server):
            parts = [[90, 60], "abcdefghij" * 4, [40, 70], "Why?"]
            return [server.chat(image_folder.messages(parts + more), max_tokens=20, ignore_eos=True, logprobs=True, top_logprobs=5)["choices"]
                    for more in ([], ["And?"])]

        for name in sorted({path.stem for path in image_folder.GOLDEN.glob("*.json")} - set(REFUSED)):
            family = image_folder.load(name)
            count = family["config"]["text_config"]["num_hidden_layers"]
            cuts = [f"{own},{count - own}" for own in range(3 if name in ONE_STAGE else 1, count)]
            self.check_each_cut(image_folder.write_folder(family, self.work / name), cuts, answers, "--max-batch-tokens", 40)


class Features(StagesCase):
    def test_batches_preemption_and_drafts_change_no_answer(self) -> None:
        # Each memory is too small for eight answers of that length.
        for family, memory, length in (("gemma3", "1M", 120), ("qwen3_5", "1500K", 500)):
            model = self.model(family)
            stages = [self.stage(model), self.stage(model)]
            prompts = [tokens(0, 40) + tokens(seed, 20) * 3 for seed in range(1, 9)]
            with self.serve(model, [], "--speculate", "off") as server:
                expected = ask(server, prompts, max_tokens=length)[0]
            for options in (["--speculate", "ngram", "--kv-memory", memory], ["--draft", model],
                            ["--kv-strategy", "shared"]):
                if family == "qwen3_5" and options[0] == "--kv-strategy":
                    continue
                with self.subTest(family=family, options=options), self.serve(model, stages, *options) as server:
                    self.assertEqual(ask(server, prompts, max_tokens=length)[0], expected)
                    if "--kv-memory" in options:
                        self.assertGreater(server.metrics()["kvasir_engine_preemptions_total"], 0)

    def test_structured_output_is_that_of_one_server(self) -> None:
        model = self.model("llama")
        replies = []
        for stages in ([], [self.stage(model)]):
            with self.serve(model, stages) as server:
                replies.append(ask(server, tokens(1), grammar='root ::= [a-f]{12} "XYZ"', ignore_eos=False)[0])
        self.assertEqual(replies[0], replies[1])
        self.assertRegex(replies[1][0]["text"], r"\A[a-f]{12}XYZ\Z")

    def test_a_long_prompt_saves_what_one_server_saves(self) -> None:
        prompt = tokens(1, 16_000)
        for name in ("llama", "gemma3", "qwen3_5"):
            family = golden_family(name)
            family["config"].get("text_config", family["config"])["max_position_embeddings"] = 16_384
            model = family_folder.write_folder(family, self.work / name)
            found = []
            for stages in ([], [self.stage(model), self.stage(model)]):
                disk = ["--kv-disk", self.work / f"{name}.{len(stages)}"]
                with self.serve(model, stages, *disk) as server:
                    answer = ask(server, prompt)[0]
                with self.serve(model, [], *disk) as server:
                    blocks = len(saved_blocks(disk[1]))
                    again, cached = ask(server, prompt)
                self.assertEqual(again, answer, name)
                self.assertGreater(cached["disk"], 15_900, name)
                found.append((answer, cached, blocks))
            self.assertEqual(found[1], found[0], name)

    def test_windows_and_states_leave_most_of_the_memory_to_the_context(self) -> None:
        for name in ("gemma3", "qwen3_5"):
            family = golden_family(name)
            family["config"].get("text_config", family["config"])["max_position_embeddings"] = 1 << 20
            model = family_folder.write_folder(family, self.work / name)
            contexts = []
            for stages in ([], [self.stage(model)]):
                with self.serve(model, stages, "--kv-memory", "16M") as server:
                    contexts.append(server.request("GET", "/v1/models")[2]["data"][0]["max_model_len"])
            self.assertGreater(contexts[1], 0.7 * contexts[0], name)

    def test_keys_have_their_own_caches_behind_a_router(self) -> None:
        model = self.model("llama")
        body = {"prompt": tokens(1), "max_tokens": 5, "temperature": 0}
        with self.serve(model, [self.stage(model)], "--api-key", "alice", "--api-key", "bob") as server, \
                Router(server.url) as router:
            replies = [router.post("/v1/completions", body, {"Authorization": f"Bearer {key}"})
                       for key in ("alice", "bob", "alice")]
        self.assertEqual([reply["choices"] for reply in replies], [replies[0]["choices"]] * 3)
        self.assertEqual([reply["usage"]["prompt_tokens_details"]["cached_tokens"] > 0 for reply in replies],
                         [False, False, True])

    def test_the_log_the_metrics_and_ps_show_the_given_ranges(self) -> None:
        model = self.model("gemma3")
        stages = [self.stage(model), self.stage(model)]
        one, two = (addresses(stage) for stage in stages)
        with self.serve(model, stages, "--stage-layers", "1,3,2") as server:
            self.assertIn(f"layers 0 to 0 on this server, 1 to 3 on stage {one}, 4 to 5 on stage {two}", server.log_text())
            ask(server, tokens(1))
            metrics = server.metrics()
            self.assertEqual([metrics[f'kvasir_stage_layers{{stage="{name}"}}'] for name in ("server", one, two)], [1, 3, 2])
            row_bytes = 4 * golden_family("gemma3")["config"]["hidden_size"]
            self.assertGreater(metrics[f'kvasir_stage_sent_bytes_total{{stage="{two}"}}'], 150 * row_bytes)
            self.assertGreater(metrics[f'kvasir_stage_received_bytes_total{{stage="{one}"}}'], 150 * row_bytes)
            self.assertRegex(self.works("ps", "--url", server.url).stdout.decode(),
                             rf"STAGE +LAYERS\nserver +0 to 0\n{one} +1 to 3\n{two} +4 to 5\n")
            shown = json.loads(self.works("ps", "--url", server.url, "--json").stdout)["stages"]
            self.assertEqual(shown[1], {"name": one, "first_layer": 1, "last_layer": 3})


class Starting(StagesCase):
    def test_wrong_options_are_refused(self) -> None:
        model, address = str(self.model("llama")), f"127.0.0.1:{free_port()}"
        for options, says in ((["--stage-layers", "3"], "2 numbers above 0"), (["--stage-layers", "3,0"], "2 numbers above 0"),
                              (["--device", "simulated"], "GPUs"), (["--lora", model], "adapters"),
                              (["--lora-modules", f"a={model}"], "adapters"), (["--sleep-idle-seconds", "5"], "one model"),
                              ([str(self.model("qwen3"))], "one model")):
            self.fails("serve", model, *options, "--port", "0", "--stages", address, says=says)
        self.fails("serve", model, "--stages", f"{address},{address}", says="twice")
        self.fails("serve", model, "--stages", f"{address},", says="HOST:PORT")
        self.fails("serve", model, "--stages", address, "127.0.0.1:7481", says=("'127.0.0.1:7481'", "commas"))
        self.fails("stage", model, "--kv-memory", "1G", says="an option of the server")
        self.fails("serve", model, "--stage-layers", "1,2", says="needs --stages")
        self.fails("stage", model, "--listen", f"0.0.0.0:{free_port()}", says="needs a password")
        self.fails("stage", model, "--listen", "7480", says="HOST:PORT")
        self.fails("stage", model, "--listen", "a:b", says="HOST:PORT")

    def test_a_stage_that_does_not_fit_is_named_and_waits_for_the_next_server(self) -> None:
        model = self.model("llama")
        stage = self.stage(model, "--available-memory", "300M")
        name = f"stage {addresses(stage)}"
        staged = ["--stages", addresses(stage)]
        self.fails("stage", str(model), "--listen", addresses(stage), says="cannot listen")
        self.refused(self.model("qwen3"), *staged, says=[f"{name} has another model", "the same MODEL"])
        self.refused(model, *staged, "--stage-layers", "2,2", says=["adds up to 4", "3 layers"])
        self.refused(model, *staged, "--kv-memory", "1G", says=[f"{name} has 300 MiB", "lower --kv-memory"], code=1)
        other = family_folder.write_folder(golden_family("llama"), self.work / "other")
        weights = bytearray((other / "model.safetensors").read_bytes())
        weights[-2] ^= 1
        (other / "model.safetensors").write_bytes(weights)
        self.refused(other, *staged, says=[f"{name} has other weights", "the same model file"])
        (other / "model.safetensors").replace(model / "model.safetensors")
        with self.serve(model, [stage]) as server:  # The stage takes the new weights without a restart.
            ask(server, tokens(1))

    def test_a_stage_with_little_memory_gets_few_layers(self) -> None:
        model = self.model("gemma2")
        small = self.stage(model, "--available-memory", "450M")
        with self.serve(model, [small], "--kv-memory", "1G", "--available-memory", "2G") as server:
            self.assertEqual(server.metrics()[f'kvasir_stage_layers{{stage="{addresses(small)}"}}'], 1)

    def test_a_server_waits_for_a_stage_that_is_late_or_taken(self) -> None:
        model, address = self.model("llama"), f"127.0.0.1:{free_port()}"
        with Server(str(model), "--stages", address, wait=False) as first:
            first.wait_for(lambda: f"waiting for stage {address}" in first.log_text(), "its notice")
            self.assertEqual(first.request("GET", "/ready")[0], 503)
            stage = self.stage(model, listen=address)
            first.wait_for_output("ready on")
            with self.serve(model, [stage], wait=False) as second:
                second.wait_for(lambda: "it has another server" in second.log_text(), "its notice")
                expected = ask(first, tokens(1))[0]
                first.kill()
                second.wait_for_output("ready on")
                self.assertEqual(ask(second, tokens(1))[0], expected)

    def test_password_and_tls(self) -> None:
        model = self.model("llama")
        certificate, key = make_certificate(self.work, "localhost")
        (self.work / "other").mkdir()
        stranger = make_certificate(self.work / "other", "localhost")[0]
        stage = self.stage(model, "--store-password", "right", "--tls-cert", certificate, "--tls-key", key)
        staged = ["--stages", f"localhost:{stage.port}"]
        for password in ([], ["--store-password", "wrong"]):
            self.refused(model, *staged, "--store-ca", certificate, *password, says=["refuses the login", staged[1]])
        self.assertRegex(stage.log_text(), r"(?s)it has no password.*it has another password")
        login = ["--store-password", "right"]
        self.refused(model, *staged, *login, "--store-ca", stranger, says=["TLS has failed", staged[1]])
        self.refused(model, "--stages", addresses(stage), *login, "--store-ca", certificate, says=["TLS has failed"])
        with self.serve(model, [], *staged, *login, wait=False) as server:
            server.wait_for(lambda: "give --store-tls or --store-ca" in server.log_text(), "its advice")
        self.assertNotIn("a server has connected", stage.log_text())
        with self.serve(model, [], *staged, *login, "--store-ca", certificate) as server:
            ask(server, tokens(1))


class Faults(StagesCase):
    def ends_for(self, server: Server, stage: Stage | TcpProxy) -> None:
        self.assertEqual(server.process.wait(120), 1, server.log_text())
        self.assertIn(f"stage {addresses(stage)}: ", server.log_lines()[-1])

    def test_no_fault_at_a_random_moment_leaves_a_wrong_block(self) -> None:
        rng = random.Random(1)
        for family in ("gemma3", "qwen3_5"):
            model = self.model(family)
            options = ["--kv-disk", self.work / f"{family}.kv", "--max-batch-tokens", 32]
            alone = self.enterContext(Server(str(model), "--threads", 1))
            stages = [self.stage(model), self.stage(model)]
            asked = []

            def ask_until_an_error(server: Server, asked: list[list[int]] = asked, alone: Server = alone) -> None:
                with contextlib.suppress(OSError, http.client.HTTPException):
                    while True:
                        asked.append(tokens(len(asked), 500))
                        body = {"prompt": asked[-1], "max_tokens": 20, "ignore_eos": True, "logprobs": 5, "temperature": 0}
                        status, _, reply = server.request("POST", "/v1/completions", body)
                        if status != 200:
                            return self.assertEqual(status, 503, reply)
                        self.assertEqual(reply["choices"], ask(alone, asked[-1])[0])

            for fault in ("stage", "link", "server", "stopped stage") * 2:
                victim = rng.randrange(2)
                with TcpProxy(stages[victim].port) as link, concurrent.futures.ThreadPoolExecutor(1) as pool:
                    chain = [link if i == victim else stage for i, stage in enumerate(stages)]
                    with self.serve(model, chain, *options) as server:
                        moment = link.reply_bytes + rng.randrange(3 << 20)
                        client = pool.submit(ask_until_an_error, server)
                        while link.reply_bytes < moment and not client.done():
                            time.sleep(0.001)
                        if fault == "stopped stage":
                            freeze(stages[victim].process)
                        {"link": link.cut, "server": server.kill}.get(fault, stages[victim].kill)()
                        if fault != "server":
                            self.ends_for(server, link)
                        client.result()
                if stages[victim].process.poll() is not None:
                    stages[victim].start()
            for readers in ([], stages):
                with self.serve(model, readers, *options) as server:
                    found = [ask(server, prompt) for prompt in asked]
                    self.assertEqual([answer for answer, _ in found], [ask(alone, prompt)[0] for prompt in asked])
                    self.assertGreater(sum(cached["disk"] for _, cached in found), 0)

    def test_a_router_moves_a_stream_to_another_server(self) -> None:
        model = self.model("llama")
        body = {"prompt": tokens(1, 150), "max_tokens": 300, "ignore_eos": True, "temperature": 0}
        row_bytes = 4 * golden_family("llama")["config"]["hidden_size"]
        broken = []

        class Link(TcpProxy):
            """The first link that carries the prompt and part of the answer breaks."""

            sent_bytes = 0

            def passes(self, client, server, data):
                self.sent_bytes += len(data)
                if not broken and self.sent_bytes > 300 * row_bytes:
                    broken.append(self)
                return self not in broken

        links = [self.enterContext(Link(self.stage(model).port)) for _ in range(2)]
        with self.serve(model, links[:1]) as one, self.serve(model, links[1:]) as two, \
                Router(one.url, two.url) as router, Stream(router, "/v1/completions", body) as stream:
            self.assertEqual(stream.open(), 200)
            events = list(stream.events())
            failed, other = (one, two) if broken == links[:1] else (two, one)
            self.ends_for(failed, broken[0])
            self.assertEqual([event for event in events if "error" in event], [])
            self.assertEqual("".join(event["choices"][0]["text"] for event in events[:-1]),
                             other.post("/v1/completions", body)["choices"][0]["text"])
            self.assertRegex(failed.log_text(), r"end=stage_failed .*prompt_tokens=150 .*generated_tokens=[1-9]")

    def test_silence_ends_a_server_and_frees_a_stage_but_idleness_does_not(self) -> None:
        model = self.model("llama")
        idle, stopped, forsaken = (self.stage(model) for _ in range(3))
        with self.serve(model, [idle]) as lasting, self.serve(model, [stopped]) as ending, \
                self.serve(model, [forsaken]) as silent:
            expected = ask(lasting, tokens(1))[0]
            freeze(stopped.process)
            freeze(silent.process)
            with Stream(ending, "/v1/completions", {"prompt": tokens(1)}) as stream:
                if stream.open() == 200:
                    self.assertIn("error", [event for event in stream.events() if event != "[DONE]"][-1])
                else:
                    self.assertEqual(stream.reply.status, 503)
            self.ends_for(ending, stopped)
            self.assertIn("silent for 30 seconds", ending.log_lines()[-1])
            forsaken.wait_for_log("silent for 30 seconds")
            silent.process.send_signal(signal.SIGCONT)
            self.ends_for(silent, forsaken)
            self.assertEqual(ask(lasting, tokens(1))[0], expected)
        stopped.process.send_signal(signal.SIGCONT)
        with self.serve(model, [stopped, forsaken]) as server:
            self.assertEqual(ask(server, tokens(1))[0], expected)


if __name__ == "__main__":
    unittest.main()
