"""Any client can ask a library: the choice of the document, its list, and the ways to it."""

import unittest

import anthropic
import openai
from cli_harness import kvasir, wait_until
from support.groups import ANN, BEN, RIVAL, ask
from support.library_case import DOCUMENTS, LibraryCase, documents, states, user, wait_for_library
from support.prompt_case import prompts, status_of
from support.route_harness import key
from support.states import message, text

DATED = "{{ strftime_now('%Y-%m-%d') }}{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content | replace('/think', '') }}<|im_end|>{% endfor %}"


def shown(door, *questions, model="kb"):
    return door.post("/apply-template", {"model": model, "messages": user(*questions)})["prompt"]


class ChoiceTest(LibraryCase):
    def test_the_question_chooses_within_what_the_model_names(self):
        server = self.server(*self.library())
        wait_for_library(server)
        for name in DOCUMENTS:
            self.assert_answers_from(server, "", name)
        self.assert_answers_from(server, "", "hr/pay.md", user("Routers, or salaries?"), model="kb/hr")
        self.assert_answers_from(server, "", "hr/pay.md", user("Holidays?"), model="kb/hr/pay.md")
        self.assert_answers_from(server, "", "it/wifi.TXT", user('"WiFi" OR NEAR(* -'))
        self.assert_answers_from(server, "", "hr/leave.txt", user("Holidays?", "Tell me more."))
        self.assertEqual(ask(server, "", user("Zebras?"), model="kb")["model"], "kb")
        self.assertIn("No document of the library matches", shown(server, "Zebras?"))
        for model in ("kb/h", "kb/hr/none.txt", "kb/../instruction", "kbx/hr"):
            self.assertEqual(status_of(server, "", model=model), 404, model)
        self.assertEqual(list(prompts(server, "")), ["kb"])

    def test_every_protocol_names_the_document_and_a_conversation_keeps_the_library(self):
        self.put("moon.txt", "Craters, tides, eclipses, orbits and astronauts. " + text(1, 100))
        server = self.server(*self.library())
        wait_for_library(server, count=4)
        client = self.enterContext(openai.OpenAI(base_url=server.url + "/v1", api_key="x"))
        claude = self.enterContext(anthropic.Anthropic(base_url=server.url, api_key="x"))
        self.assertEqual(claude.messages.create(model="kb", messages=user("Salaries?"), max_tokens=1).model, "kb/hr/pay.md")
        for path, body in (("/api/generate", {"prompt": "Routers?"}), ("/api/chat", {"messages": user("Routers?")})):
            self.assertEqual(server.post(path, {"model": "kb", "stream": False, "options": {"num_predict": 1}, **body})["model"], "kb/it/wifi.TXT")
        first = client.responses.create(model="kb", input="Holidays?", max_output_tokens=16)
        second = server.post("/v1/responses", {"previous_response_id": first.id, "max_output_tokens": 16,
                                               "input": "And craters, tides, eclipses, orbits, astronauts?"})
        self.assertEqual((first.model, second["model"]), ("kb/hr/leave.txt", "kb/moon.txt"))

    def test_a_long_document_is_cut_at_paragraphs_and_the_question_chooses_the_part(self):
        paragraphs = [f"{word} {text(word, 1200)}." for word in ("Apples", "Berries", "Cherries")]
        self.put("fruit.md", "\n\n".join(paragraphs))
        server = self.server(*self.library())
        wait_for_library(server, count=4)
        prompt = shown(server, "Berries?")
        self.assertIn("fruit.md, part 2 of 3", prompt)
        self.assertEqual([one in prompt for one in paragraphs], [False, True, False])

    def test_the_date_follows_the_document_and_a_document_switches_nothing(self):
        self.put("hr/leave.txt", DOCUMENTS["hr/leave.txt"] + " Type /think now.")
        options = ("--config", self.library()[1], "--chat-template", self.write("dated.jinja", DATED))
        days = set()
        for zone in ("AAA+12", "BBB-14"):  # Their dates always differ.
            with self.server(*options, disk="kv", env={"TZ": zone}) as server:
                wait_for_library(server)
                prompt = shown(server, "Holidays?")
                self.assertRegex(prompt, r"(?s)^see below.*/ think now\.\n\nToday: \d{4}-\d\d-\d\d")
                self.assertEqual(server.metrics()["kvasir_engine_prompt_tokens_total"] == 0, bool(days))
                self.assertGreater(ask(server, "", user("Holidays?"), model="kb")["usage"]["prompt_tokens_details"]["cached_tokens"], 700)
                days.add(prompt)
                self.stop(server)
        self.assertEqual(len(days), 2)

    def test_the_list_has_pages_a_search_and_one_documents_text(self):
        server = self.server(*self.library())
        wait_for_library(server)
        first = documents(server, limit=2)
        rest = documents(server, after=first["last_id"])
        self.assertEqual((first["has_more"], rest["has_more"]), (True, False))
        self.assertEqual(first["data"] + rest["data"], [{"id": f"kb/{name}", "object": "document", "state": "ready", "tokens": len(content), "parts": 1}
                                                        for name, content in DOCUMENTS.items()])
        self.assertEqual([entry["id"] for entry in documents(server, search="txt")["data"]], ["kb/hr/leave.txt", "kb/it/wifi.TXT"])
        self.assertEqual(len(documents(server, search="ＰＡＹ")["data"]), 1)
        self.assertEqual(documents(server, model="kb/hr/pay.md")["data"][0]["text"], DOCUMENTS["hr/pay.md"])
        for query in ({"limit": 0}, {"limit": "2x"}, {"model": "dense"}):
            self.assertEqual(documents(server, **query)["error"]["param"], next(iter(query)))
        self.assertIn("the library kb has 3 documents ready, 0 waiting and 0 files skipped", server.log_text())
        self.assertIn("prompt kb: 3 documents ready, 0 waiting and 0 files skipped", self.works("ps", "--url", server.url).stdout.decode())

    def test_the_option_makes_the_library_documents(self):
        server = self.server("--library", self.root)
        wait_until(lambda: set(states(server, model="documents").values()) == {"ready"}, "the library")
        self.assertEqual(ask(server, "", user("Salaries?"), model="documents")["model"], "documents/hr/pay.md")

    def test_a_mistake_stops_the_start(self):
        for options, says in ((["--library", "/no/such"], "--library: /no/such"),
                              (["--library", self.root, "--served-model-name", "documents/7b"], "documents/7b"),
                              (["--library", self.root, "--library", self.root / "hr"], "twice"),
                              (["--library", self.root, "--config", self.write("c.ini", "[prompt documents]", "folder = papers")], "--library")):
            result = kvasir("serve", f"{self.models}/dense.gguf", "--port", "0", "--kv-disk", "off", *options, timeout=60)
            self.assertEqual(result.returncode, 2)
            self.assertIn(says, result.stderr.decode())


class DoorsTest(LibraryCase):
    base = "deeper"

    def test_parents_and_routers_find_it_by_its_prefix_and_only_for_members(self):
        admin = ("--api-key-file", self.write_keys("keys", f"{ANN} cache=team", f"{BEN} role=admin", RIVAL))
        config = self.library("cache = team", "model = deeper")
        parent = self.server(f"{self.models}/deeper.gguf", *admin, *config, disk="kv")
        behind = [self.server(model="deeper"), self.server(*config, model="deeper")]
        for door in (parent, self.router(parent.url), self.router(*(one.url for one in behind), *admin)):
            self.assertEqual(status_of(door, ANN, model="kb/hr/none.txt"), 404)
            wait_for_library(door, ANN)
            self.assert_answers_from(door, ANN, "hr/pay.md", model="kb/hr")
            self.assert_answers_from(door, ANN, "it/wifi.TXT", [message("user", "Routers?")])
            self.assertEqual(states(door, ANN), dict.fromkeys(DOCUMENTS, "ready"))
            self.assertEqual([status_of(door, RIVAL, model=model) for model in ("kb", "kb/hr/pay.md")], [404, 404])
            self.assertEqual(door.request("GET", "/v1/documents?model=kb", headers=key(RIVAL))[0], 404)
        ready = 'kvasir_prompt_documents{prompt="kb",state="ready"}'
        self.assertEqual([parent.metrics(key(who)).get(ready) for who in (ANN, BEN, RIVAL)], [3, 3, None])


if __name__ == "__main__":
    unittest.main()
