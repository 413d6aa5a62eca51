"""Encoders beside chat models: in one multi-model server, and behind a router."""

import os
import shutil

from cli_harness import clean_environment, kvasir, wait_until
from server_harness import Server
from support.metrics import states_of
from support.models.encoder_cases import EMBEDDER, embed, released, write_tiny
from support.route_harness import FleetTest

REQUESTS = {
    "red": ("/v1/chat/completions", {"messages": [{"role": "user", "content": "Hi"}], "max_tokens": 1}),
    "embedder": ("/v1/embeddings", {"input": "a b"}),
    "reranker": ("/v1/rerank", {"query": "a", "documents": ["b", "c"]}),
    "classifier": ("/classify", {"input": "a b"}),
}


class EncoderFleetTest(FleetTest):
    def encoder(self, name):
        labels = {"reranker": ["score"], "classifier": ["bad", "fair", "good"]}.get(name, [])
        path = os.path.join(self.folder, name)
        return path if os.path.exists(path) else write_tiny(path, labels)

    def serve(self, *arguments, **settings):
        return self.enterContext(Server(*arguments, "--threads", 1, "--kv-disk", "off", **settings))

    def route(self, *servers):
        return self.router(*(server.url for server in servers))

    def assert_defaults(self, server):
        for name, request in [*REQUESTS.items()] * 3:
            self.assertEqual(server.post(*request)["model"], name)
        self.assertEqual(server.post("/embed", {"inputs": "a b"}), embed(server, "a b"))
        self.assertEqual(server.request("GET", "/info")[2]["model_id"], "embedder")
        self.assertEqual(list(server.request("GET", "/info?model=reranker")[2]["model_type"]), ["reranker"])

    def test_each_route_has_its_first_model_and_encoders_take_no_place(self):
        encoders = [self.encoder(name) for name in ("classifier", "reranker", "embedder", "second")]
        parent = self.serve(*encoders, self.models["red"], self.models["blue"], "--models-max", 1)
        for server in (self.route(parent), parent):
            tasks = [entry.get("task") for entry in server.request("GET", "/v1/models")[2]["data"]]
            self.assertEqual(tasks, ["classify", "rerank", "embed", "embed", None, None])
            self.assert_defaults(server)
            self.assertEqual(server.request("POST", "/v1/embeddings", {"input": "a", "model": "typo"})[0], 404)
            self.assertEqual(server.request("GET", "/v1/kv")[0], 200)
            self.assertEqual(server.post("/v1/kv/clear", {})["not_reached"], [])
        self.assertNotIn("unloading", parent.log_text())
        self.assertEqual(parent.post("/v1/embeddings", {"input": "a", "model": "blue"})["model"], "blue")
        self.assertEqual([name for name, state in states_of(parent).items() if state != "loaded"], ["second", "red"])

    def test_without_an_embedder_the_chat_model_embeds(self):
        parent = self.serve(self.encoder("reranker"), self.models["red"])
        for server in (parent, self.route(parent)):
            self.assertEqual(server.post(*REQUESTS["embedder"])["model"], "red")

    def test_a_chat_model_leaves_room_for_the_encoders(self):
        parent = self.serve(self.models["red"], *map(self.encoder, list(REQUESTS)[1:]), "--available-memory", "300M")
        self.assert_defaults(parent)
        self.assertNotIn("unloading", parent.log_text())

    def test_encoders_that_are_found_do_not_change_a_chat_model(self):
        folder = os.path.join(self.folder, "found")
        os.mkdir(folder)
        shutil.copy(self.models["red"], folder)
        plans = []
        for has_encoder in (False, True):
            if has_encoder:
                done = kvasir("quantize", released(EMBEDDER), f"{folder}/embedder.gguf", "Q8_0")
                self.assertEqual(done.returncode, 0, done.stderr)
            parent = self.serve("--all", "--models-dir", folder, "--available-memory", "300M",
                                env=clean_environment(HF_HUB_CACHE=f"{folder}/none"))
            parent.chat("Hi", model="gpt-4", max_tokens=1)
            plans.append(parent.metrics()['kvasir_model_memory_bytes{model="red"}'])
            self.assertEqual(parent.post(*REQUESTS["embedder"])["model"], "embedder" if has_encoder else "red")
        self.assertEqual(*plans)

    def test_a_router_never_substitutes_another_model_for_the_first_embedder(self):
        first = self.serve(self.encoder("embedder"))
        others = self.serve(*map(self.encoder, ("second", "embedder", "reranker", "classifier")))
        router = self.route(first, others, self.serve(self.models["red"]))
        self.assert_defaults(router)
        self.assertEqual(router.request("GET", "/v1/responses/resp_" + "0" * 32)[0], 404)
        first.kill()
        wait_until(lambda: router.request("GET", "/health")[2]["engines"] == 2, "the router to miss the embedder")
        self.assertEqual(router.request("POST", *REQUESTS["embedder"])[0], 503)

    def test_a_router_ignores_prefixes_for_encoders(self):
        servers = [self.serve(self.encoder("embedder")) for _ in range(2)]
        router = self.route(*servers)
        replies = [router.post("/v1/embeddings", {"input": ["a b c " * 20] * 8})["data"] for _ in range(40)]
        self.assertEqual(replies, replies[:1] * 40)
        self.assertTrue(all(map(router.requests_of, servers)))
        self.assertEqual(router.metrics()["kvasir_route_known_chunks"], 0)
