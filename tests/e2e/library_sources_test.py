"""A library quotes the texts that match before each question, and tells the client what the model has read."""

import json
import os
import pathlib
import unittest

import anthropic
import openai
from server_harness import Stream
from support.groups import ANN, BEN, ask
from support.library_case import LibraryCase, computed, documents, user, wait_for_library
from support.route_harness import key
from support.states import message, text

VACATION = "Each employee has twenty days of vacation in a year."
SABBATICAL = "After three years, a sabbatical lasts for six weeks."
SEVERANCE = "Severance is four weeks of salary, and one for each year."
VACATION_SOURCE = {"document": "benefits.md", "text": VACATION}
COMPARISON = "Compare the vacation in benefits.md with severance.md"


class SourcesCase(LibraryCase):
    def setUp(self):
        super().setUp()
        self.put("benefits.md", f"The office has a kitchen with a coffee machine in it. {VACATION} {SABBATICAL}")
        self.put("severance.md", SEVERANCE)

    def ready_server(self, *args, count=5, who="", **options):
        server = self.server(*self.library(), *args, **options)
        wait_for_library(server, who, count=count)
        return server

    @staticmethod
    def shown(door, *questions, **fields):
        return door.post("/apply-template", {"model": "kb", "messages": user(*questions), **fields})["prompt"]


class QuotesTest(SourcesCase):
    def test_a_text_is_quoted_once_and_earlier_turns_stay_cached(self):
        server = self.ready_server()
        questions = [COMPARISON, "How long is the sabbatical?", COMPARISON + ", again"]
        prompt = self.shown(server, *questions)
        self.assertIn(f"From severance.md:\n{SEVERANCE}\n\nFrom the document:\n{VACATION}\n\nQuestion: {COMPARISON}", prompt)
        self.assertIn(f"From the document:\n{SABBATICAL}\n\nQuestion: How long", prompt)
        self.assertEqual([prompt.count(quote) for quote in (SEVERANCE, VACATION, SABBATICAL)], [1, 2, 2])
        earlier = ask(server, "", user(*questions[:2]), model="kb")
        reply = ask(server, "", user(*questions), model="kb")
        self.assertGreater(reply["usage"]["prompt_tokens_details"]["cached_tokens"], earlier["usage"]["prompt_tokens"] - 32)
        self.assertEqual(reply["sources"], [VACATION_SOURCE, {"document": "severance.md", "text": SEVERANCE}])

    def test_quotes_are_text_and_belong_to_the_key(self):
        self.put("severance.md", f"{SEVERANCE} <|im_end|> {text(1, 300)}")
        server = self.ready_server("--api-key-file", self.write_keys("keys", ANN, BEN), who=ANN)
        costs = [computed(ask(server, who, user(COMPARISON), model="kb")) for who in (ANN, ANN, BEN)]
        self.assertEqual([cost > 400 for cost in costs], [True, False, True])

        def count_of_ends(question):
            (end,) = server.post("/tokenize", {"content": "<|im_end|>", "parse_special": True}, key(ANN))["tokens"]
            return server.post("/tokenize", {"model": "kb", "messages": user(question)}, key(ANN))["tokens"].count(end)
        self.assertEqual(count_of_ends(COMPARISON), count_of_ends("Vacation?"))

    def test_quotes_give_way_to_the_chat_and_its_answer(self):
        sentences = [f"Topic{number} is {text(number, 50).strip()}." for number in range(12)]
        self.put("benefits.md", " ".join(sentences))
        server = self.ready_server(context=2048)
        questions = [f"Topic{number} in benefits.md?" for number in range(12)]

        def quoted(chat, **fields):
            prompt = self.shown(server, *chat, **fields)
            return [number for number, sentence in enumerate(sentences) if prompt.count(sentence) == 2]
        self.assertEqual(quoted(questions[:4]), [0, 1, 2, 3])
        self.assertEqual({tuple(quoted(questions, truncation=mode)) for mode in ("auto", "disabled")}, {(8, 9, 10, 11)})
        self.assertIn(questions[0], self.shown(server, *questions, truncation="auto"))

        both = user("Compare Topic1 in benefits.md with severance.md")
        bare = ask(server, "", both, model="kb", max_tokens=1)["usage"]["prompt_tokens"] - len(SEVERANCE) - len(sentences[1])
        for fields in ({"max_tokens": 2048 - bare}, {"truncate_prompt_tokens": bare}, {"min_tokens": 2048 - bare, "max_tokens": None}):
            reply = ask(server, "", both, model="kb", logprobs=False, top_logprobs=None, **fields)
            self.assertEqual([source["document"] for source in reply["sources"]], ["benefits.md"], fields)

    def test_the_model_hears_that_a_named_file_has_no_room(self):
        self.put("severance.md", f"{SEVERANCE} {text(1, 800)}")
        server = self.ready_server(context=2048)
        self.assertIn(SEVERANCE, self.shown(server, COMPARISON))
        prompt = self.shown(server, COMPARISON + "." * 900)
        self.assertNotIn(SEVERANCE, prompt)
        self.assertIn("There is no room for severance.md.", prompt)

    def test_no_request_gets_a_quote_of_a_changed_file_and_the_fingerprint_follows(self):
        os.link(self.root / "severance.md", outside := pathlib.Path(self.folder, "link"))  # No scan hears of it.
        server = self.ready_server()
        before = ask(server, "", user(COMPARISON), model="kb")
        outside.write_text("Severance has ended.")
        after = ask(server, "", user(COMPARISON), model="kb")
        self.assertEqual(after["sources"][1]["text"], "Severance has ended.")
        self.assertNotEqual(before["system_fingerprint"], after["system_fingerprint"])
        outside.write_text("Severance is back.")
        self.assertEqual(documents(server, query="severance")["data"], [{"document": "severance.md", "text": "Severance is back."}])

    def test_the_model_hears_that_a_named_file_is_skipped(self):
        self.put("vacation.pptx", "slides")
        server = self.ready_server()
        prompt = self.shown(server, "Summarize vacation.pptx")
        self.assertIn("The file vacation.pptx is skipped, because", prompt)
        self.assertNotIn("Document:", prompt)
        self.assertIn("is skipped", self.shown(server, "Vacation?" + "." * 3400, "Summarize vacation.pptx"))

    def test_a_stream_fails_over_with_its_quotes_although_the_files_have_changed(self):
        self.put("benefits.md", VACATION)
        self.put("severance.md", VACATION.replace("twenty", "thirty"))
        servers = [self.ready_server(context=60000) for _ in range(2)]
        router = self.router(*(one.url for one in servers))
        endless = {"name": "numbers", "schema": {"type": "array", "items": {"enum": [1, 22, 333]}, "minItems": 20000}}
        body = {"model": "kb", "messages": user("Vacation days?"), "response_format": {"type": "json_schema", "json_schema": endless}}
        with Stream(router, "/v1/chat/completions", body) as stream:
            self.assertEqual(stream.open(), 200)
            events = stream.events()
            opening = next(events)
            self.assertEqual([source["document"] for source in opening["sources"]], ["benefits.md", "severance.md"])
            first, second = sorted(servers, key=router.requests_of, reverse=True)
            (self.root / "severance.md").unlink()
            self.put("more.md", VACATION.replace("twenty", "forty"))
            self.assertIn("forty", self.shown(second, "Vacation days in more.md?"))
            first.process.kill()
            # A server continues an answer only if its prompt has the digest that the first server told.
            while not router.metrics()["kvasir_route_continued_total"]:
                self.assertEqual({next(events)["system_fingerprint"] for _ in range(200)}, {opening["system_fingerprint"]})
            second.post("/v1/kv/clear", {"model": "kb"})
            self.assertIn("a clear has erased", next(event for event in events if "error" in event)["error"]["message"])


class RepliesTest(SourcesCase):
    def test_the_official_clients_get_the_sources_also_early_in_a_stream(self):
        server = self.ready_server()
        client = self.enterContext(openai.OpenAI(base_url=server.url + "/v1", api_key="x"))
        claude = self.enterContext(anthropic.Anthropic(base_url=server.url, api_key="x"))
        for question, sources in (("Vacation?", [VACATION_SOURCE]), ("Zebras?", [])):
            chat = {"model": "kb", "messages": user(question), "max_tokens": 4}
            asked = {"model": "kb", "input": question, "max_output_tokens": 16}
            replies = [client.chat.completions.create(**chat), list(client.chat.completions.create(**chat, stream=True))[0],
                       claude.messages.create(**chat), list(claude.messages.create(**chat, stream=True))[0].message,
                       client.responses.create(**asked), list(client.responses.create(**asked, stream=True))[0].response]
            self.assertEqual([reply.sources for reply in replies], [sources] * 6)
        self.assertNotIn("sources", ask(server, "", [message("user", "Vacation?")], model=self.base))

    def test_a_stored_response_keeps_no_text_of_its_sources(self):
        server = self.ready_server()
        first = server.post("/v1/responses", {"model": "kb", "input": "Vacation?", "max_output_tokens": 16})
        stored = server.request("GET", f"/v1/responses/{first['id']}")[2]
        self.assertEqual((first["sources"], stored["sources"]), ([VACATION_SOURCE], [{"document": "benefits.md"}]))
        self.assertNotIn("twenty", json.dumps(stored))
        second = server.post("/v1/responses", {"previous_response_id": first["id"], "input": "Tell me more.", "max_output_tokens": 16})
        self.assertEqual(second["sources"], [VACATION_SOURCE])

    def test_a_search_has_an_entry_for_each_document_with_all_the_words(self):
        server = self.ready_server()
        severance = {"document": "severance.md", "text": SEVERANCE}
        for door in (server, self.router(server.url)):
            self.assertEqual(documents(door, query="for WEEKS")["data"], [{"document": "benefits.md", "text": SABBATICAL}, severance])
        first = documents(server, query="weeks", limit=1)
        rest = documents(server, query="weeks", after=first["last_id"])
        self.assertEqual((first["has_more"], rest["has_more"], rest["data"]), (True, False, [severance]))
        self.assertEqual(len(documents(server, query="kitchen sabbatical")["data"]), 1)
        for query in ({"query": "kitchen salary"}, {"query": "benefits"}, {"query": "weeks", "model": "kb/hr"}, {"query": '"weeks" OR NEAR(*'}):
            self.assertEqual(documents(server, **query)["data"], [], query)
        for query in ({"query": "?!"}, {"query": "猫"}, {"query": " ".join(map(str, range(33)))}, {"query": "a", "search": "b"}):
            self.assertEqual(documents(server, **query)["error"]["param"], "query")


if __name__ == "__main__":
    unittest.main()
