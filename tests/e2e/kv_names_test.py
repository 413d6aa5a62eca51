"""`kvasir list` and `kvasir rm --kv` know saved KV by the name that the catalog has for its model."""

import unittest

from server_harness import Server
from support.catalog import SMALL, CatalogCase, files_of, judge_file, train
from support.ollama_store import add_model

PROMPT = "x" * 40


class KvNames(CatalogCase):
    def setUp(self):
        super().setUp()
        self.env["KVASIR_KV_DISK"] = str(self.home / "kv")

    def save(self, *models):
        for model in models:
            self.output("run", model, "--raw", "-p", PROMPT, "-n", 1, "--threads", 1)

    def check(self, *names):
        self.assertEqual(set(self.listed("kv")), set(names))

    def test_kv_follows_its_model_while_namesakes_come_and_go(self):
        a, b = f"{self.a}:Q8_0", f"{self.b}:Q8_0"
        train(self.a, 0)
        train(self.b, 1)
        self.save(a)
        self.check("final:Q8_0")
        self.save(b)
        self.check(a, b)
        self.assertEqual(set(self.marks()), {a, b})
        self.fails("rm", "--kv", "final:Q8_0", env=self.env, says=b)
        self.output("rm", a)
        self.check(a, "final:Q8_0")
        self.output("rm", "--kv", b)
        self.check(a)
        self.output("rm", "final")
        self.output("rm", "--kv", "final:Q8_0")
        self.check()

    def test_each_revision_has_its_own_kv(self):
        self.use_hub({("o/tiny", "main"): files_of(0), ("o/tiny", "v2"): files_of(1)})
        self.save("o/tiny", "o/tiny@v2")
        self.check("o/tiny:Q8_0", "o/tiny@v2:Q8_0")
        self.assertLess(set(self.listed("kv")), set(self.listed()))
        self.output("rm", "--kv", "o/tiny@v2:Q8_0")
        self.check("o/tiny:Q8_0")
        self.save("o/tiny@v2")
        self.output("rm", "--kv", "o/tiny")
        self.check()

    def test_a_file_and_a_copy_of_one_type_have_their_own_kv(self):
        self.use_hub({("o/tiny", "main"): files_of(0), ("o/tiny", "v2"): {"m-Q8_0.gguf": judge_file(1).read_bytes()}})
        self.save("o/tiny", "o/tiny@v2:Q8_0")
        self.assertEqual(len(self.listed("kv")), 2)
        self.assertLess(set(self.listed("kv")), set(self.listed()))

    def test_ollamas_models_keep_their_names_under_any_spelling(self):
        for seed, name in enumerate(("one:latest", "two:latest")):
            add_model(self.store, name, model=judge_file(seed).read_bytes())
        self.save("ONE")
        with Server("--ollama", *SMALL, env=self.env) as server:
            server.complete(PROMPT, model="two", max_tokens=0)
        self.check(*self.listed("ollama"))
        self.output("rm", "--kv", "registry.ollama.ai/library/one:latest", "two")
        self.check()


if __name__ == "__main__":
    unittest.main()
