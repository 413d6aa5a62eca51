"""Models from Ollama with Go templates and MESSAGE. tests/ollama lets the real Ollama judge such prompts."""

import json
import pathlib
import tempfile
import unittest

from cli_harness import HOME, ProgramTest, clean_environment
from server_harness import Server
from support.ollama_store import add_blob, add_model, logged_prompt, serve_store, without_jinja
import scripted_model

CALL = '<ponder>The table knows.</ponder><use>{"tool": "tide", "with": {"port": "Vik"}}</use>'
ANSWERS = {"French": "Bonjour à tous.", "tide": CALL, "": "Good morning."}
FRENCH, CALLS, USUAL = (f"<|answer {number}|>" for number in range(3))  # Each begins its answer.
VENDORS = "{{ range .Messages }}{{ .Role }}:  {{ .Content }}\n{{ end }}" + USUAL  # The Jinja template has one space.
TEMPLATES = {
    "vendors": VENDORS,
    "translates": "{{ with .System }}({{ . }}) {{ end }}Translate: {{ .Prompt }}" + FRENCH + "{{ .Response }}<|end|>",
    "base": "{{ if .Suffix }}{{ .Suffix }}<|end|>{{ .Prompt }}" + FRENCH + "{{ else }}{{ .Prompt }}{{ end }}",
    "controlled": '{{ range .Messages }}{{ if eq .Role "control" }}Mode {{ .Content }}. {{ end }}{{ end }}' + VENDORS,
    "agent": ("{{ with .Tools }}{{ . }}{{ end }}{{ range .Messages }}{{ if .Thinking }}<ponder>{{ .Thinking }}</ponder>{{ end }}"
              '{{ .Content }}{{ range .ToolCalls }}<use>{"tool": "{{ .Function.Name }}", "with": {{ .Function.Arguments }}}</use>'
              "{{ end }}<|end|>" + CALLS + "{{ end }}"),
    "faulty": 'Say{{ range .Messages }}{{ if eq .Role "assistant" }}{{ .Mood }}{{ end }}{{ .Content }}{{ end }}',
    "odd_tools": "{{ if .Tools }}{{ html .Tools }}{{ end }}" + VENDORS,
    "odd_own": "{{ if .Tools }}{{ html .Tools }}{{ end }}Say {{ .Prompt }}",
}
TOOLS = [{"type": "function", "function": {"name": "tide", "parameters": {"type": "object"}}}]
LOG = ("--log-json", "--log-prompts")


def chat(*texts):
    """A text may begin with its role; otherwise it is the user's."""
    return [dict(zip(("role", "content"), text.split("=") if "=" in text else ("user", text))) for text in texts]


class GoTemplatesTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        cls.work = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.store = store = cls.work / "store"
        scripted_model.write(cls.work / "model.gguf", ANSWERS)
        cls.weights = weights = (cls.work / "model.gguf").read_bytes()
        for name, template in TEMPLATES.items():
            add_model(store, f"{name}:latest", model=weights, template=template.encode())
        add_model(store, "only_go:latest", model=without_jinja(weights), template=VENDORS.encode())
        add_model(store, "neither:latest", model=without_jinja(weights))
        for name in ("vendors", "translates"):
            add_model(store, f"{name}:primed", model=weights, template=TEMPLATES[name].encode(), system=b"Be kind",
                      messages=json.dumps(chat("Cat", "assistant=Chat")).encode())
        manifest = add_model(store, "built_in:latest", model=weights, template=b"{{ .Prompt }}")
        config = {"digest": add_blob(store, b'{"renderer": "some-family"}')}
        manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"config": config}))
        cls.env = clean_environment(HOME=HOME.name, OLLAMA_MODELS=str(store), XDG_CACHE_HOME=HOME.name)
        cls.server = cls.enterClassContext(serve_store(store, "--ctx", 2048, *LOG))

    def prompt(self, model, *texts, path="/api/chat", **more):
        reply, prompt = logged_prompt(self.server, path, {"model": model, "messages": chat(*texts), **more})
        self.assertIsNotNone(prompt, reply)
        return prompt

    def generate(self, model, prompt, server=None, **more):
        """The answer, and the number of the prompt's tokens."""
        body = {"model": model, "prompt": prompt, "stream": False, "options": {"num_predict": 9}, **more}
        reply = (server or self.server).post("/api/generate", body)
        return reply["response"], reply["prompt_eval_count"]

    def refusal(self, path, **body):
        status, _, reply = self.server.request("POST", path, body)
        self.assertEqual(status, 400, reply)
        return str(reply["error"])

    def test_the_vendors_template_stays_unless_the_go_template_is_the_users_own_or_the_only_one(self):
        for model in ("vendors", "odd_tools", "built_in"):
            self.assertEqual(self.prompt(model, "Hi"), "user: Hi\n" + USUAL)
        self.assertEqual(self.prompt("only_go", "Hi"), "user:  Hi\n" + USUAL)
        for path in ("/api/chat", "/v1/chat/completions"):
            self.assertEqual(self.prompt("translates", "Hi", path=path), "Translate: Hi" + FRENCH)
        self.assertIn("translates:latest: prompts follow the Go template", self.server.log_text())
        self.assertIn("vendors:latest: prompts follow the Jinja template", self.server.log_text())

    def test_text_stays_text_unless_it_is_the_whole_prompt(self):
        self.assertEqual(self.generate("translates", USUAL), (ANSWERS["French"], len("Translate: " + USUAL) + 1))
        for model in ("base", "neither"):
            self.assertEqual(self.generate(model, "a" + FRENCH), (ANSWERS["French"], 2))

    def test_a_file_without_any_template_completes_a_prompt(self):
        (self.work / "bare.gguf").write_bytes(without_jinja(self.weights))
        with Server(self.work / "bare.gguf", "--threads", 1, "--kv-memory", "16M") as server:
            self.assertEqual(self.generate("bare", "a" + FRENCH, server), (ANSWERS["French"], 2))

    def test_the_template_places_a_suffix(self):
        self.assertEqual(self.generate("base", "ab", suffix=USUAL), (ANSWERS["French"], len(USUAL) + 4))
        self.assertEqual(self.generate("vendors", "ab", suffix="c", template=TEMPLATES["base"]), (ANSWERS["French"], 5))
        self.assertEqual(self.server.complete("ab", model="base", suffix="c")["usage"]["prompt_tokens"], 5)
        self.assertIn("no .Suffix", self.refusal("/api/generate", model="base", prompt="a", suffix="b", template="{{ .Prompt }}"))

    def test_a_request_brings_its_own_template(self):
        self.assertEqual(self.generate("vendors", "ab", template="{{ .System }}{{ .Prompt }}" + FRENCH, system="c"), (ANSWERS["French"], 4))
        self.assertEqual(self.generate("vendors", "ab")[0], ANSWERS[""])
        self.assertIn("'shout'", self.refusal("/api/generate", model="vendors", prompt="a", template="{{ shout .Prompt }}"))
        self.assertRegex(self.refusal("/api/generate", model="vendors", prompt="a", template="{{ range 99999 }}{{ end }}"), r"20\d\d\d steps")
        self.assertIn("exclude", self.refusal("/api/generate", model="vendors", prompt="a", template="b", raw=True))

    def test_the_modelfiles_messages_begin_every_chat(self):
        turn = f"Translate: Cat{FRENCH}Chat<|end|>"
        self.assertEqual(self.prompt("translates:primed", "Dog"), f"(Be kind) {turn}Translate: Dog{FRENCH}")
        self.assertEqual(self.prompt("translates:primed", "system=Be short", "Dog"), f"{turn}(Be short) Translate: Dog{FRENCH}")
        self.assertEqual(self.prompt("vendors:primed", "system=Be short", "Dog", path="/v1/chat/completions"),
                         "system: Be short\nuser: Cat\nassistant: Chat\nuser: Dog\n" + USUAL)
        first = self.server.post("/api/generate", {"model": "translates:primed", "prompt": "Dog", "stream": False})
        second = self.generate("translates:primed", "Fox", context=first["context"])
        self.assertEqual(second[1], len(first["context"]) + len("(Be kind) Translate: Fox") + 1)

    def test_truncation_drops_the_modelfiles_messages_and_keeps_the_chats_system_message(self):
        prompt = self.prompt("translates:primed", "system=" + "s" * 900, *["u" * 200, "assistant=a"] * 9, "Dog")
        self.assertEqual(("s" * 900 in prompt, "Cat" in prompt), (True, False))

    def test_other_roles_reach_a_template_that_knows_them(self):
        self.assertEqual(self.prompt("controlled", "Hi"), "user: Hi\n" + USUAL)
        self.assertEqual(self.prompt("controlled", "control=calm", "Hi"), "Mode calm. control:  calm\nuser:  Hi\n" + USUAL)
        self.assertEqual(self.prompt("vendors", "document 1=Tides", "Hi"), "document 1: Tides\nuser: Hi\n" + USUAL)
        self.assertIn("messages[1].role is 'control'", self.refusal("/api/chat", model="translates", messages=chat("Hi", "control=calm")))
        self.assertIn("'user 2'", self.refusal("/api/chat", model="translates", messages=chat("user 2=Hi")))

    def test_a_final_answer_is_continued(self):
        for path in ("/api/chat", "/v1/chat/completions"):
            self.assertEqual(self.prompt("translates", "Hi", "assistant=Sal", path=path, max_tokens=1, options={"num_predict": 1}),
                             f"Translate: Hi{FRENCH}Sal")

    def test_long_texts_are_cut_and_the_templates_own_text_stays(self):
        for model, more in (("base", {"suffix": "b" * 3000}), ("base", {"suffix": "b" * 300_000}), ("translates", {})):
            answer, count = self.generate(model, "a" * 3000, **more)
            self.assertEqual((answer, 1024 < count < 2048), (ANSWERS["French"], True), count)

    def test_calls_and_reasoning_are_parsed_in_the_templates_form(self):
        message = self.server.post("/api/chat", {"model": "agent", "messages": chat("When?"), "tools": TOOLS, "stream": False})["message"]
        function = message["tool_calls"][0]["function"]
        self.assertEqual((message["thinking"], message["content"], function["name"], function["arguments"]),
                         ("The table knows.", "", "tide", {"port": "Vik"}))
        shown = self.server.post("/api/show", {"model": "agent"})
        self.assertEqual((shown["capabilities"], shown["template"]), (["completion", "tools", "thinking"], TEMPLATES["agent"]))

    def test_a_template_that_cannot_be_rendered_costs_only_its_model(self):
        self.assertIn("the function 'html'", self.refusal("/api/chat", model="odd_own", messages=chat("Hi")))
        self.assertRegex(self.works("list", env=self.env).stdout.decode(), "(?s)odd_own:latest.*cannot be served.*the function 'html'")
        self.fails("run", "odd_own:latest", "-p", "Hi", env=self.env, says="the function 'html'")

    def test_truncation_does_not_hide_a_fault_of_the_template(self):
        self.assertIn("no field 'Mood'", self.refusal("/api/chat", model="faulty", messages=chat("Hi", "assistant=Yes", "Bye")))

    def test_the_operators_template_wins(self):
        (self.work / "own.jinja").write_text("{{ messages[0].content }}!" + USUAL)
        with serve_store(self.store, "--ctx", 2048, "--chat-template", self.work / "own.jinja") as server:
            for model in ("translates", "odd_own"):
                self.assertEqual(self.generate(model, "Hi", server), (ANSWERS[""], 4))

    def test_the_commands_make_the_same_choice(self):
        self.assertRegex(self.works("inspect", "translates:latest", env=self.env).stdout.decode(), "prompts follow +the Go template")
        shown = json.loads(self.works("inspect", "vendors:latest", "--json", env=self.env).stdout)
        self.assertIn("the Jinja template", shown["template_choice"])
        answer = json.loads(self.works("run", "translates:primed", "-p", "Dog", "--json", "-t", "1", env=self.env).stdout)
        self.assertEqual((answer["text"], answer["prompt_tokens"]), (ANSWERS["French"], self.generate("translates:primed", "Dog")[1]))


if __name__ == "__main__":
    unittest.main()
