"""Requests as Ollama's clients send them, and what the replies and `kvasir list` tell about Ollama's models.

A byte is a token, and the chat template only joins the messages. So a completion of the expected text judges a prompt.
"""

import json
import pathlib
import unittest
from datetime import datetime, timedelta

from cli_harness import HOME, clean_environment, kvasir, wait_until
from server_harness import Router
from support import byte_model
from support.ollama_store import add_blob, add_model, serve_store, without_jinja
import gguf_file
from scripted_model import STRING, U32, field

WORK = pathlib.Path(byte_model.WORK.name)
STORE = WORK / "store"
CHAT, GENERATE, EMBED = "/api/chat", "/api/generate", "/api/embed"
CONTEXT = 256
CUT_TOKENS = CONTEXT - CONTEXT // 8
DIGITS = "".join(map(str, range(1000, 1250)))
GO_TEMPLATE = b"{{ if .Suffix }}Between {{ .Prompt }} and {{ .Suffix }}:{{ else }}{{ range .Messages }}[{{ .Content }}]{{ end }}[{{ end }}"
OPTIONS = {"temperature": 0, "num_predict": 4}


def weights(*fields, **settings):
    return pathlib.Path(byte_model.model(*fields, **settings)).read_bytes()


def add_linked(name, content, target_content):
    """Adds a model whose blob is a link. Returns the link's target."""
    add_model(STORE, f"{name}:latest", model=content)
    blob, target = STORE / "blobs" / add_blob(STORE, content).replace(":", "-"), WORK / f"{name}.gguf"
    target.write_bytes(target_content)
    blob.unlink()
    blob.symlink_to(target)
    return target


def setUpModule():
    add_model(STORE, "tiny:latest", model=weights(), params=b'{"num_predict": 3, "num_ctx": 99999, "temperature": 3}')
    add_model(STORE, "me/long:1b", model=weights(marks=[], context=4096))
    add_model(STORE, "embeds:latest", model=weights(field("llama.pooling_type", U32, 1)))
    add_model(STORE, "gpt-oss:20b", model=gguf_file.file_bytes({"general.architecture": [gguf_file.STRING, "gptoss"]}, {}))
    add_model(STORE, "unreadable:latest", model=b"GGUF" + bytes(40), template=b"{{ .Prompt }}")
    add_model(STORE, "go:latest", model=without_jinja(weights()), template=GO_TEMPLATE)
    add_model(STORE, "escapes:latest", model=without_jinja(weights()), template=b"{{ html .Prompt }}")
    # Blobs above 1 MiB are checked in another place than smaller ones.
    large, wrong = (weights(field("general.description", STRING, letter * (1 << 20))) for letter in "ab")
    add_linked("linked", large, large)
    add_linked("mislinked", wrong, large)


def tearDownModule():
    byte_model.WORK.cleanup()


def chat_of(*texts):
    return [{"role": ("user", "assistant")[i % 2], "content": text} for i, text in enumerate(texts)]


def body_of(**fields):
    return {"model": "tiny", "stream": False, "options": OPTIONS, **fields}


class RequestTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.server = cls.enterClassContext(serve_store(STORE, "--kv-disk", "off", "--ctx", 1024, OLLAMA_ORIGINS="secret", OLLAMA_DEBUG="1"))

    def ask(self, path, **fields):
        """The reply, and what it says was omitted."""
        status, headers, reply = self.server.request("POST", path, body_of(**fields))
        self.assertEqual(status, 200, reply)
        return reply, headers["X-Kvasir-Omitted"]

    def check_prompt(self, path, fields, text, omitted, suffix=""):
        reply, header = self.ask(path, logprobs=True, **fields)
        wanted = self.server.complete(text, model="tiny", max_tokens=4, logprobs=0, suffix=suffix)
        self.assertEqual((reply["prompt_eval_count"], header), (wanted["usage"]["prompt_tokens"], omitted))
        self.assertEqual([each["logprob"] for each in reply["logprobs"]], wanted["choices"][0]["logprobs"]["token_logprobs"])

    def test_a_chat_that_fits_is_not_cut_whatever_its_limit(self):
        messages = chat_of(DIGITS[:200], "a", DIGITS[:CONTEXT - 202])
        for limit in (1, 100, 10_000, -1):
            reply, omitted = self.ask(CHAT, messages=messages, options={"num_predict": limit})
            self.assertEqual((reply["prompt_eval_count"], reply["eval_count"], omitted), (CONTEXT - 1, 1, None))
        self.check_prompt(CHAT, {"messages": chat_of(DIGITS[:200], "ab", DIGITS[:CONTEXT - 202])}, DIGITS[:CONTEXT - 202], "messages")
        self.assertEqual(self.ask(GENERATE, prompt="a", context=[97] * 250)[0]["prompt_eval_count"], 251)

    def test_a_request_lifts_the_limit_of_the_model(self):
        counts = [self.ask(GENERATE, prompt=DIGITS[:240], options=options)[0]["eval_count"]
                  for options in ({}, {"num_predict": -1}, {"num_predict": -2}, {"num_predict": 5.5})]
        self.assertEqual(counts, [3, 16, 16, 5])

    def test_an_oversized_text_keeps_its_end(self):
        system = {"role": "system", "content": "Be brief."}
        self.check_prompt(CHAT, {"messages": [system, *chat_of("Hi", "Hello", DIGITS)]}, "Be brief." + DIGITS[9 - CUT_TOKENS:], "messages")
        self.check_prompt(GENERATE, {"system": DIGITS[::-1], "prompt": DIGITS}, DIGITS[:CUT_TOKENS // 2][::-1] + DIGITS[-CUT_TOKENS // 2:], "prompt")
        self.check_prompt(GENERATE, {"prompt": "\u20ac" * 100_000, "raw": True}, "\u20ac" * (CUT_TOKENS // 3), "prompt")
        half = (CUT_TOKENS - 3) // 2  # Three tokens mark the gap.
        self.check_prompt(GENERATE, {"prompt": DIGITS, "suffix": DIGITS, "system": "Only code."}, DIGITS[-half:], "prompt", DIGITS[:half])
        for path, fields in ((CHAT, {"messages": chat_of(DIGITS), "truncate": False}), (GENERATE, {"prompt": DIGITS, "raw": True, "truncate": False}),
                             ("/v1/chat/completions", {"messages": chat_of(DIGITS), "truncation": "auto"})):
            status, _, reply = self.server.request("POST", path, body_of(**fields))
            self.assertEqual(status, 400)
            self.assertIn("maximum context length", str(reply))

    def test_a_go_template_keeps_its_text_around_a_cut_and_continues_an_answer(self):
        half = (CUT_TOKENS - len("Between  and :")) // 2
        self.check_prompt(GENERATE, {"model": "go", "prompt": DIGITS, "suffix": DIGITS}, f"Between {DIGITS[-half:]} and {DIGITS[:half]}:", "prompt")
        self.check_prompt(CHAT, {"model": "go", "messages": chat_of(DIGITS)}, f"[{DIGITS[3 - CUT_TOKENS:]}][", "messages")
        self.check_prompt(CHAT, {"model": "go", "messages": chat_of("Hi", "Once")}, "[Hi][Once", None)

    def test_numbers_beyond_the_samplers_range_become_the_nearest(self):
        def answer(**options):
            return self.ask(GENERATE, prompt="Hi", options={"seed": 1, "num_predict": 30, **options})[0]["response"]

        self.assertEqual(answer(top_p=2, min_p=-1, top_k=-5, presence_penalty=3, seed=1.5, stop=[""], repeat_penalty=0),
                         answer(top_p=1, min_p=0, top_k=0, presence_penalty=2))
        self.assertEqual(answer(temperature=-1), answer(temperature=0))
        self.assertNotEqual(answer(temperature=50), answer(temperature=2))
        self.assertEqual(self.server.request("POST", "/v1/completions", {"model": "tiny", "prompt": "a", "temperature": 3})[0], 400)

    def test_large_seeds_keep_all_their_bits(self):
        def answer(seed):
            return self.ask(GENERATE, prompt="Hi", options={"seed": seed, "num_predict": 30, "temperature": 2})[0]["response"]

        self.assertEqual(answer(2**64 - 2), answer(-2))
        self.assertNotEqual(answer(2**64 - 2), answer(2**64 - 3))
        self.assertEqual(answer(2**64 - 1), answer(2**64 - 1))

    def test_other_spellings_work_at_a_parent_and_a_router(self):
        wanted = self.ask(CHAT, messages=chat_of("Hi"))[0]["message"]
        with Router(self.server.url) as router:
            for front in (self.server, router):
                for name in ("TINY", "library/tiny", "Registry.Ollama.ai/library/tiny:latest"):
                    body = {"Model": name, "Stream": False, "OPTIONS": OPTIONS, "Messages": [{"Role": "user", "Content": "Hi"}]}
                    self.assertEqual(front.post("//api//chat/", body)["message"], wanted)
                    self.assertIn("insert", front.post("/api/show/", {"Name": name})["capabilities"])
                    self.assertEqual(front.request("GET", f"/v1/models/{name}")[2]["id"], "tiny:latest")
                self.assertEqual(front.request("GET", "/v1/models/me/long")[0], 404)
        self.assertIn("kvasir pull", self.server.request("POST", CHAT, body_of(model="library/GPT-OSS:20b", messages=chat_of("Hi")))[2]["error"])

    def test_many_texts_are_sent_as_they_are_embedded(self):
        texts = [chr(97 + i % 7) for i in range(2500)]
        wanted = self.ask(EMBED, model="embeds", input=texts[:7])[0]["embeddings"]
        status, headers, reply = self.server.request("POST", EMBED, body_of(model="embeds", input=texts))
        self.assertEqual((status, headers["Transfer-Encoding"], reply["prompt_eval_count"]), (200, "chunked", len(texts)))
        self.assertTrue(reply["embeddings"] == [wanted[i % 7] for i in range(len(texts))])
        self.assertIn("32768", self.server.request("POST", EMBED, body_of(model="embeds", input=["a"] * 32769))[2]["error"])

    def test_a_long_text_to_embed_is_cut_on_every_path(self):
        wanted = self.ask(EMBED, model="embeds", input=DIGITS[:CONTEXT])[0]["embeddings"][0]
        self.assertEqual(self.ask(EMBED, model="embeds", input=DIGITS)[0]["embeddings"][0], wanted)
        self.assertEqual(self.server.post("/v1/embeddings", {"model": "embeds", "input": DIGITS})["data"][0]["embedding"], wanted)
        self.assertEqual(*(self.ask("/api/embeddings", model="embeds", prompt=text)[0] for text in (DIGITS, DIGITS[:CONTEXT])))
        self.assertEqual(self.server.request("POST", "/v1/embeddings", {"model": "embeds", "input": DIGITS, "truncate": False})[0], 400)

    def test_show_has_the_served_context_and_tells_infill(self):
        for name, context in (("tiny", CONTEXT), ("me/long:1b", 1024)):
            shown = self.server.post("/api/show", {"model": name})
            served = self.server.post("/tokenize", {"model": name, "prompt": "a"})["max_model_len"]
            self.assertEqual((shown["model_info"]["llama.context_length"], served), (context, context))
            self.assertEqual((".Suffix" in shown["template"], "tools" in shown["template"].lower()), (name == "tiny", False))
        self.assertRegex(self.server.post("/api/show", {"model": "tiny"})["parameters"], rf"num_ctx +{CONTEXT}\b")

    def test_a_link_must_lead_to_weights_with_its_digest(self):
        self.assertEqual(self.ask(GENERATE, model="linked", prompt="Hi")[0]["eval_count"], 4)
        status, _, reply = self.server.request("POST", GENERATE, body_of(model="mislinked", prompt="Hi"))
        self.assertEqual(status, 400)
        self.assertIn("another digest", reply["error"])

    def test_the_start_names_the_variables_that_it_ignores(self):
        log = self.server.log_text()
        self.assertIn("OLLAMA_ORIGINS is ignored; use --cors-origin", log)
        self.assertIn("OLLAMA_DEBUG is ignored", log)
        self.assertNotRegex(log, "OLLAMA_MODELS|secret")


class FinalMessageTest(unittest.TestCase):
    def test_it_is_continued_on_api_and_for_ollamas_models(self):
        template = WORK / "turns.jinja"
        template.write_text("{% for m in messages %}[{{ m.content }}]{% endfor %}{% if add_generation_prompt %}[{% endif %}")
        messages, continued, anew = chat_of("Hi", "Once"), len("[Hi][Once"), len("[Hi][Once][")
        with serve_store(STORE, byte_model.model(), "--chat-template", template, "--kv-disk", "off") as server:
            for name, wanted in (("tiny", continued), ("random", anew)):
                self.assertEqual(server.post(CHAT, body_of(model=name, messages=messages))["prompt_eval_count"], continued)
                self.assertEqual(server.chat(messages, model=name, max_tokens=1)["usage"]["prompt_tokens"], wanted)
                self.assertEqual(server.post("/v1/responses", {"model": name, "input": messages, "max_output_tokens": 16})["usage"]["input_tokens"], wanted)
            self.assertEqual(server.chat(messages, model="tiny", max_tokens=1, continue_final_message=False)["usage"]["prompt_tokens"], anew)
            found = server.post("/v1/kv/find", {"model": "tiny", "messages": messages})  # A prefix ends with a whole message.
            self.assertEqual(found["prompt_tokens"], len("[Hi][Once]"))


class KeepAliveTest(unittest.TestCase):
    def setUp(self):
        self.server = self.enterContext(serve_store(STORE, "--kv-disk", "off", "--api-key", "ann", "--api-key", "bob"))

    def post(self, key, path=GENERATE, **fields):
        return self.server.post(path, body_of(**fields), {"X-Api-Key": key})

    def expiries(self):
        return [model["expires_at"] for model in self.server.request("GET", "/api/ps", headers={"X-Api-Key": "ann"})[2]["models"]]

    def test_a_model_is_unloaded_after_its_time_unless_another_key_keeps_it(self):
        for path, fields in ((GENERATE, {"prompt": "a", "keep_alive": 0}), (EMBED, {"model": "embeds", "input": "a", "keep_alive": "20ms"})):
            self.post("ann", path, **fields)
            wait_until(lambda: not self.expiries(), "the model to sleep")
        self.post("ann", keep_alive="24h")
        tomorrow, = self.expiries()
        self.post("bob", prompt="a", keep_alive=0)
        self.assertEqual(self.post("bob", keep_alive=0)["done_reason"], "unload")
        self.assertAlmostEqual(*(datetime.fromisoformat(each) for each in (*self.expiries(), tomorrow)), delta=timedelta(hours=1))
        self.post("ann", prompt="a")
        self.assertGreater(datetime.fromisoformat(self.expiries()[0]), datetime.fromisoformat(tomorrow) + timedelta(days=3650))

    def test_a_malformed_time_is_not_refused_but_each_model_warns_once(self):
        def warnings():
            """A model's lines are in order, so the warnings come before the line of a later request."""
            for model, path, fields in (("tiny", GENERATE, {"prompt": "a"}), ("embeds", EMBED, {"input": "a"})):
                request = self.server.request("POST", path, body_of(model=model, **fields), {"X-Api-Key": "ann"})[1]["X-Request-Id"]
                wait_until(lambda request=request: request in self.server.log_text(), "the request in the log")
            return self.server.log_text().count("keep_alive is malformed")

        for time in (None, "1.5h", -1):
            self.post("ann", keep_alive=time)
        self.assertEqual(warnings(), 0)
        self.assertEqual(self.post("ann", keep_alive="1d")["done_reason"], "load")
        self.post("ann", EMBED, model="embeds", input="a", keep_alive=True)
        self.assertEqual(warnings(), 2)
        reply = self.post("ann", prompt="a", kvasir=True, keep_alive="")
        self.assertEqual([each["field"] for each in reply["kvasir"]["ignored_fields"]], ["keep_alive"])
        self.assertEqual(warnings(), 2)

    def test_durations_include_the_loading(self):
        reply = self.post("ann", prompt="a", kvasir=True, keep_alive="1h")
        self.assertGreater(reply["total_duration"], reply["load_duration"])
        # Without the parent's part, the two would be the same number.
        self.assertGreater(reply["load_duration"] // 1000, round(reply["kvasir"]["queue_ms"] * 1000) + 1)
        self.assertEqual(reply["kvasir"].get("ignored_fields", []), [])


class CommandTest(unittest.TestCase):
    def run_kvasir(self, *arguments):
        return kvasir(*arguments, env=clean_environment(HOME=HOME.name, XDG_CACHE_HOME=HOME.name, OLLAMA_MODELS=str(STORE)))

    def marks(self):
        return {model["name"]: model["marks"][1:] for model in json.loads(self.run_kvasir("list", "--json").stdout)["ollama"]}

    def test_list_marks_what_cannot_be_served_with_a_reason_and_a_command(self):
        marks = self.marks()
        self.assertEqual({name for name, own in marks.items() if own}, {"gpt-oss:20b", "mislinked:latest", "unreadable:latest", "escapes:latest"})
        self.assertRegex(marks["gpt-oss:20b"][0], "^cannot be served: .*gptoss.*`kvasir pull ggml-org/gpt-oss-20b-GGUF`")
        self.assertRegex(marks["unreadable:latest"][0], "^cannot be served: .*a GGUF file of this model with about .*`kvasir pull`")
        self.assertRegex(marks["escapes:latest"][0], "^cannot be served: .*html")
        self.assertRegex(marks["mislinked:latest"][0], "another digest.*`ollama pull`")
        self.assertIn(b"another digest", self.run_kvasir("inspect", "mislinked").stderr)

    def test_a_linked_file_is_checked_again_when_it_changes(self):
        content = weights(field("general.description", STRING, "c" * (1 << 20)))
        target = add_linked("changing", content, content)
        self.addCleanup((STORE / "manifests/registry.ollama.ai/library/changing/latest").unlink)
        self.assertEqual(self.marks()["changing:latest"], [])
        self.assertNotIn(b"reading", self.run_kvasir("list").stderr)
        target.write_bytes(content + b"\0")
        self.assertIn("another digest", self.marks()["changing:latest"][0])


if __name__ == "__main__":
    unittest.main()
