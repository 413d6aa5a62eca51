"""A chat keeps its day, so that its next turn hits after midnight. Time zones stand in for the days."""

import json
import pathlib
import tempfile
import unittest

from cli_harness import ProgramTest, clean_environment, slim_model, wait_until
from server_harness import Router, Server, words

TEMPLATE = "{{ strftime_now('%d.%m.%Y') }}{% for m in messages %}\n{{ m.role }}: {{ m.content }}{% endfor %}\nassistant: "
TODAY, TOMORROW = clean_environment(TZ="WEST+12"), clean_environment(TZ="EAST-14")
CHAT = [{"role": "user", "content": words("a", 100)}]


class TemplateDateTest(ProgramTest):
    def setUp(self):
        self.work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.work / "dated.jinja").write_text(TEMPLATE)
        self.model = [slim_model(), "--chat-template-file", str(self.work / "dated.jinja"), "--kv-disk", str(self.work / "kv")]

    def test_a_request_with_its_day_hits_tomorrow(self):
        with Server(*self.model, env=TODAY) as server:
            self.assertEqual(server.log_text().count("--template-date"), 1)
            for fields in ({}, {"template_date": "2020-02-29"}):
                server.chat(CHAT, max_tokens=1, **fields)
            server.terminate()
            server.process.wait()
        with Server(*self.model, env=TOMORROW) as server, Router(server.url) as router:
            wait_until(lambda: router.request("GET", "/ready")[0] == 200, "the router")
            usages = [router.chat(CHAT, max_tokens=1, **fields)["usage"] for fields in ({}, {"template_date": "2020-02-29"})]
            self.assertEqual([usage["prompt_tokens_details"]["cached_tokens"] > 96 for usage in usages], [False, True])
            for day in ("2021-02-29", "tomorrow", 5):
                status, _, reply = server.request("POST", "/v1/chat/completions", {"messages": CHAT, "template_date": day})
                self.assertEqual((status, "template_date" in reply["error"]["message"]), (400, True))

    def test_the_servers_day_counts_over_the_requests(self):
        with Server(*self.model, "--template-date", "2001-02-03") as server:
            self.assertNotIn("midnight", server.log_text())
            self.assertRegex(server.post("/apply-template", {"messages": CHAT, "template_date": "2020-02-29"})["prompt"], "^03.02.2001")

    def test_a_saved_chat_keeps_its_day_until_a_reset(self):
        first, second, third = (self.work / name for name in "abc")
        self.works("chat", *self.model, "-n", "2", stdin=f"{CHAT[0]['content']}\n/save {first}\n", env=TODAY)
        result = self.works("chat", *self.model, "-n", "2", env=TOMORROW,
                            stdin=f"/load {first}\nMore\n/save {second}\n/reset\nNew\n/save {third}\n")
        self.assertRegex(result.stderr, rb"\(\d{3} reused")
        days = [json.loads(path.read_text())[0]["template_date"] for path in (first, second, third)]
        self.assertTrue(days[0] == days[1] < days[2], days)


if __name__ == "__main__":
    unittest.main()
