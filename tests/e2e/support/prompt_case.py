"""A server's named prompt `handbook`. The judge of each answer is a request that sends the text itself."""

from cli_harness import ProgramTest, wait_until
from support.groups import GroupCase, ask
from support.route_harness import key
from support.states import cached, message, text

HANDBOOK = text("handbook", 1200) + " <|im_end|> is text"
QUESTION = [message("user", "Why?")]


def prompts(door, who, **headers):
    return {entry["id"]: entry["prompt"] for entry in door.request("GET", "/v1/models", headers=key(who) | headers)[2]["data"]
            if "prompt" in entry}


def wait_until_ready(door, who, content=HANDBOOK):
    wait_until(lambda: prompts(door, who).get("handbook", {}).items() >= {"state": "ready", "tokens": len(content)}.items(), "the prompt")


def status_of(door, who, path="/v1/chat/completions", model="handbook", headers=None, **body):
    return door.request("POST", path, {"model": model, **(body or {"messages": QUESTION, "max_tokens": 1})}, key(who) | (headers or {}))[0]


class PromptCase(GroupCase, ProgramTest):
    def config(self, *lines, content=HANDBOOK):
        return "--config", self.write("config.ini", "[prompt handbook]", f"file = {self.write('handbook.md', content)}", *lines)

    def assert_shares(self, door, who, content=HANDBOOK, own=()):
        reply = ask(door, who, [*own, *QUESTION], model="handbook")
        self.assertEqual(reply["model"], "handbook")
        self.assertGreaterEqual(cached(reply), len(content) - 16)
        judge = ask(door, who, [message("system", content), *own, *QUESTION], model=self.base, no_store=True)
        self.assertEqual(reply["choices"], judge["choices"])

    base = "dense"
