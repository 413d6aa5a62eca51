"""Requests that were written for other servers, by editors and by indexers: at a server, a router and a multi-model parent."""
import contextlib
import http.client
import json
import os
import shutil
import unittest
from concurrent.futures import ThreadPoolExecutor

from cli_harness import ProgramTest, wait_until
from server_harness import Router, Server, words
from support.byte_model import CHAT, COMPLETIONS, MESSAGES, PATHS, QWEN, RESPONSES, WORK, model
from support.models import thinking_model
from scripted_model import U32, field

OPTIONS = ("--kv-memory", "2M", "--threads", "1", "--max-batch", "4", "--max-queue", "4")
INFILL, EMBEDDINGS = "/infill", "/v1/embeddings"
BOS, FILE_SEPARATOR = 257 + len(QWEN), 257 + QWEN.index("<|file_sep|>")
BOOL = 7
HI = [{"role": "user", "content": "Hi"}]
PROMPTS = {CHAT: {"messages": HI}, MESSAGES: {"messages": HI}, RESPONSES: {"input": "Hi"}, COMPLETIONS: {"prompt": "Hi"},
           INFILL: {"input_prefix": "Hi"}}


def texts_in(value):
    """The generated text in a reply or in an event of any protocol."""
    if isinstance(value, list):
        return "".join(map(texts_in, value))
    if isinstance(value, dict):
        return "".join(texts_in(value.get(name)) for name in ("choices", "message", "output", "content", "delta", "text"))
    return value or ""


def answer(door, path, **fields):
    """As the simplest client reads it: Latin-1 unless the header names a charset, and lines by str.splitlines."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", door.port)) as link:
        link.request("POST", path, json.dumps(PROMPTS[path] | fields))
        reply = link.getresponse()
        text = reply.read().decode(reply.headers.get_content_charset() or "latin-1")
    assert reply.status == 200, text
    if not fields.get("stream"):
        return texts_in(json.loads(text))
    events = [json.loads(line[6:]) for line in text.splitlines() if line.startswith("data: {")]
    return texts_in([event for event in events if not event.get("type", "").endswith(".done")])


class OtherClientsTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        cls.model = model(field("tokenizer.ggml.bos_token_id", U32, BOS), field("tokenizer.ggml.add_bos_token", BOOL, True),
                          marks=[*QWEN, "<|begin|>"], context=2048)
        other = shutil.copy(cls.model, os.path.join(WORK.name, "other.gguf"))
        cls.server, parent = (cls.enterClassContext(Server(*models, *OPTIONS, "--kv-disk", "off", "--pooling", "last"))
                              for models in ([cls.model], [cls.model, other]))
        cls.router = cls.enterClassContext(Router(cls.server.url))
        cls.doors = cls.server, cls.router, parent

    def everywhere(self, paths=tuple(PROMPTS)):
        return [(door, path) for door in self.doors for path in paths]

    def test_any_text_reaches_the_simplest_client(self):
        text = "Grüße 入口 😀 a\u2028b\u2029c\x85d"
        for door, path in self.everywhere():
            for stream in (False, True):
                self.assertEqual(answer(door, path, guided_choice=[text], stream=stream), text, path)

    def test_minus_one_is_a_random_seed_and_no_limit(self):
        for door, path in self.everywhere():
            counts = [len({answer(door, path, seed=seed, temperature=2, max_tokens=100) for _ in range(2)}) for seed in (7, -1)]
            self.assertEqual(counts, [1, 2], path)
            for name in ("max_tokens", "max_completion_tokens", "max_output_tokens"):
                self.assertEqual(answer(door, path, guided_choice=["x" * 99], **{name: -1}), "x" * 99)
        self.works("run", self.model, "Hi", "--seed", "-1", "--max-tokens", "-1", "--ctx", "32", "--kv-disk", "off")

    def test_the_last_of_256_stop_strings_counts(self):
        stops = [f"{i:040}" for i in range(255)] + ["nine"]
        for door, path in self.everywhere():
            self.assertEqual(answer(door, path, guided_choice=["It:nine."], stop=stops), "It:", path)

    def test_a_schema_narrows_json_object(self):
        any_object, schema = {"type": "json_object"}, {"const": {"done": True}}
        for door, path in self.everywhere(PATHS):
            self.assertEqual(json.loads(answer(door, path, response_format=any_object, json_schema=schema)), schema["const"])
        self.assertEqual(json.loads(answer(self.server, RESPONSES, text={"format": any_object}, json_schema=schema)), schema["const"])

    def test_only_the_prompts_that_ask_for_a_middle_end_at_a_file_separator(self):
        marked = "<|fim_prefix|>a<|fim_suffix|>b<|fim_middle|>"
        for door in self.doors:
            reply = door.complete([marked, "a", marked + "c", marked + "<|end|>d"], logit_bias={FILE_SEPARATOR: 100}, max_tokens=3)
            self.assertEqual([choice["finish_reason"] for choice in reply["choices"]], ["stop", "length", "stop", "length"])

    def test_a_stop_string_may_spell_a_control_token(self):
        for door in self.doors:
            reply = door.post(MESSAGES, {"messages": HI, "logit_bias": {BOS: 100}, "stop_sequences": ["<", "<|begin|>"], "max_tokens": 3})
            self.assertEqual((reply["stop_sequence"], reply["usage"]["output_tokens"]), ("<|begin|>", 1))
        thinking_model.write(path := os.path.join(WORK.name, "thinking.gguf"), thinking_model.FORMS["control tokens"])
        server = self.enterContext(Server(path, *OPTIONS, "--kv-disk", "off"))
        thoughts, whole = thinking_model.THOUGHTS, thinking_model.THOUGHTS + thinking_model.ANSWER
        for stop, wanted in (("[/THINK]", thoughts), (".[/THINK]The", thoughts[:-1]), (".[/THINK]A", whole), ("THINK", whole),
                             ("[/THINK]The sum is nine.!", whole)):
            self.assertEqual(answer(server, COMPLETIONS, prompt="<|reply|>", stop=stop, temperature=0), wanted, stop)

    def test_special_tokens_are_added_unless_the_request_declines(self):
        for door, path in self.everywhere((COMPLETIONS, "/completions", EMBEDDINGS, "/embeddings")):
            body = {"prompt": "Hi", "input": "Hi", "max_tokens": 1}
            self.assertEqual([door.post(path, body | {"add_special_tokens": adds})["usage"]["prompt_tokens"] for adds in (None, False)], [3, 2])

    def test_responses_are_continued_read_and_deleted_without_v1(self):
        for door in self.doors:
            body = {"input": "Hi", "max_output_tokens": 3}
            first = door.post("/responses", body)["id"]
            self.assertEqual(door.post("/responses", body | {"previous_response_id": first})["usage"]["input_tokens"], 1 + 2 + 3 + 2)
            self.assertEqual([door.request(method, f"/responses/{first}")[0] for method in ("GET", "DELETE", "GET")], [200, 200, 404])

    def test_parts_of_characters_have_distinct_names(self):
        scores = self.server.complete([*range(128, 256)], echo=True, logprobs=20, max_tokens=0)["choices"][0]["logprobs"]
        self.assertEqual(scores["tokens"], [f"bytes:\\x{byte:x}" for byte in range(128, 256)])
        self.assertEqual([top[name] for top, name in zip(scores["top_logprobs"][1:], scores["tokens"][1:], strict=True)],
                         scores["token_logprobs"][1:])

    def test_a_suggestion_ends_before_a_line_with_less_indentation(self):
        for kept, cut in (("a\n    b\n\n \n     c\n", "   d\n    e"), ("a\r\n\r\n\t\t\t\tb\r\n", "é"), ("a\n  ", "")):
            for door in self.doors:
                for stream in (False, True):
                    self.assertEqual(answer(door, INFILL, guided_choice=[kept + cut], n_indent=4, stream=stream), kept)

    def test_batches_larger_than_the_queue_wait_and_leave_its_places_to_chats(self):
        batches = [[f"{i} {j} " * 9 for j in range(70)] for i in range(6)]
        wanted = [[self.server.post(EMBEDDINGS, {"input": text})["data"][0]["embedding"] for text in batch] for batch in batches]
        for door in self.doors:
            answer(door, CHAT, max_tokens=1)
            with ThreadPoolExecutor(len(batches)) as pool:
                replies = [pool.submit(door.post, EMBEDDINGS, {"input": batch}) for batch in batches]
                while not all(reply.done() for reply in replies):
                    answer(door, CHAT, max_tokens=1, n=8)
            self.assertEqual([[item["embedding"] for item in reply.result()["data"]] for reply in replies], wanted)

    def test_documents_displace_no_chat_in_memory_or_on_the_disk(self):
        server = self.enterContext(Server(self.model, *OPTIONS, "--kv-disk", os.path.join(WORK.name, "kv")))

        def found(text):
            return server.post("/v1/kv/find", {"prompt": text})["cached_tokens"]

        chat, later, documents = words("chat", 100), words("later", 100), [words(f"{i}d", 100) for i in range(40)]
        server.complete(chat, max_tokens=1)
        before = found(chat)["memory"]
        server.post(EMBEDDINGS, {"input": documents})
        server.complete(later, max_tokens=1)
        wait_until(lambda: found(later)["disk"] > 700, "the blocks that were computed last")
        self.assertGreater(server.metrics()["kvasir_engine_computed_tokens_total"] * 256, 2 * (2 << 20))  # A token has 256 bytes.
        self.assertEqual((found(chat)["memory"], sum(found(text)["disk"] for text in documents)), (before, 0))

    def test_another_pooling_than_the_models_is_refused(self):
        self.fails("run", self.model, "Hi", "--kv-disk", "off", "--pooling", "mean", says="here by 'last'")

    def test_only_a_valid_traceparent_is_logged_and_a_router_passes_it_on(self):
        trace, span = "1f" * 16, "2e" * 8
        valid = f"00-{trace}-{span}-01"
        invalid = [valid.upper(), valid[:-1], valid + "-x", "ff" + valid[2:], valid.replace(trace, "0" * 32), valid.replace(span, "0" * 16)]
        for i, (sent, logged) in enumerate([(valid, valid), (f"01{valid[2:]}-x", "01" + valid[2:]), *((text, None) for text in invalid)]):
            for door in self.doors[1:]:
                door.post(COMPLETIONS, {"prompt": "a", "max_tokens": 1}, {"TraceParent": sent, "X-Request-Id": f"trace{i}"})
            self.assertEqual([door.log_of(f"trace{i}").get("traceparent") for door in self.doors], [logged] * 3)


if __name__ == "__main__":
    unittest.main()
