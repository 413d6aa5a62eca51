"""`kvasir launch`, with real servers and a script in the place of each agent. tests/agents runs the real agents."""

import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import sys
import tempfile
import tomllib
import unittest

from cli_harness import BINARY, ProgramTest, kvasir, make_certificate, wait_until
from server_harness import Router, Server
from support.models import thinking_model

AGENTS = ("claude", "codex", "vibe", "aider")
NAME = "a \"b\" 'c' \\n $(touch x) `touch x`; <key> {0} %s\nsandbox_mode=1 \x1b[2J \x9b2J \u202e é "
KEY = "s3cret\"'$x"
REPORTER = f"""#!{sys.executable} -IS
import json, os, sys
report = dict(arguments=sys.argv[1:], variables=dict(os.environ))
if sys.argv[1:2] in (["--settings"], ["--model-metadata-file"]):
    path = report["arguments"].pop(1)
    report.update(path=path, file=json.load(open(path)), mode=os.stat(path).st_mode & 0o777)
print(json.dumps(report), flush=True)
sys.exit(int(sys.stdin.read() or 0))
"""


def understood(agent, report):
    """(OpenAI's base URL, key, model, context length), read in the agent's own formats."""
    arguments, variables = report["arguments"], report["variables"]
    if agent == "claude":
        settings = report["file"]["env"]
        assert settings.items() <= variables.items()
        return (settings["ANTHROPIC_BASE_URL"] + "/v1", settings["ANTHROPIC_AUTH_TOKEN"], settings["ANTHROPIC_MODEL"],
                int(settings["CLAUDE_CODE_MAX_CONTEXT_TOKENS"]))
    if agent == "codex":
        settings = tomllib.loads("\n".join(arguments[1::2]))
        provider = settings["model_providers"][settings["model_provider"]]
        return provider["base_url"], variables[provider["env_key"]], settings["model"], settings["model_context_window"]
    if agent == "vibe":
        provider, = json.loads(variables["VIBE_PROVIDERS"])
        model = json.loads(variables["VIBE_MODELS"])[variables["VIBE_ACTIVE_MODEL"]]
        return provider["api_base"], variables[provider["api_key_env_var"]], model["name"], model["max_context_length"]
    options = dict(zip(arguments[1::2], arguments[2::2], strict=True))
    return (options["--openai-api-base"], variables["AIDER_OPENAI_API_KEY"], options["--model"].removeprefix("openai/"),
            report["file"][options["--model"]]["max_input_tokens"])


class LaunchTest(ProgramTest):
    @classmethod
    def setUpClass(cls):
        cls.folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        for agent in AGENTS:
            (cls.folder / agent).write_text(REPORTER)
            (cls.folder / agent).chmod(0o755)
        cls.models = [cls.folder / "one.gguf", cls.folder / "two.gguf"]
        for path in cls.models:
            thinking_model.write(path, thinking_model.FORMS["tags"])
        cls.server = cls.enterClassContext(Server(cls.models[0], "--ctx", 768, "--api-key", KEY, "--served-model-name", NAME))

    def setUp(self):
        self.home = self.enterContext(tempfile.TemporaryDirectory())
        self.env = {"PATH": f"{self.folder}:/usr/bin:/bin", "HOME": self.home, "TMPDIR": self.home,
                    "KVASIR_URL": self.server.url, "KVASIR_API_KEY": KEY}

    def tearDown(self):
        self.assertEqual([name for name in os.listdir(self.home) if not name.startswith("kvasir-launch-")], [])

    def launch(self, *args, **variables):
        return json.loads(self.works("launch", *args, env=self.env | variables).stdout)

    def test_each_agent_gets_the_servers_values_as_text_and_the_key_stays_private(self):
        for agent in AGENTS:
            with self.subTest(agent):
                report = self.launch(agent, ANTHROPIC_MODEL="other", KVASIR_MODEL="other.gguf", EDITOR="ed")
                self.assertEqual(understood(agent, report), (self.server.url + "/v1", KEY, NAME, 768))
                self.assertEqual(report["variables"]["EDITOR"], "ed")
                self.assertNotIn("s3cret", str(report["arguments"]))
                self.assertEqual(report.get("mode", 0o600), 0o600)

    def test_a_shell_gives_the_printed_settings_to_the_agent(self):
        for agent in AGENTS:
            with self.subTest(agent), tempfile.TemporaryDirectory() as folder:
                printed = self.works("launch", agent, "--print", env=self.env | {"PATH": self.home})
                self.assertNotRegex((printed.stdout + printed.stderr).decode(), "s3cret|[\x1b\x9b\u202e]")
                self.assertIn(b"longer context", printed.stderr)
                output = subprocess.check_output(["sh", "-c", printed.stdout], cwd=self.home, env=self.env | {"TMPDIR": folder}, input=b"")
                self.assertEqual(understood(agent, json.loads(output)), (self.server.url + "/v1", "YOUR_API_KEY", NAME, 768))

    def test_the_settings_outlast_the_agent_in_one_private_file(self):
        runtime = self.enterContext(tempfile.TemporaryDirectory())
        first, second = (self.launch("claude", XDG_RUNTIME_DIR=runtime) for _ in range(2))
        [path] = pathlib.Path(runtime).iterdir()
        self.assertEqual([first["path"], second["path"]], [str(path)] * 2)
        self.assertNotEqual(self.launch("aider", XDG_RUNTIME_DIR=runtime)["path"], str(path))
        self.assertEqual(json.loads(path.read_text()), first["file"])
        path.chmod(0o666)
        self.assertEqual(self.launch("claude", XDG_RUNTIME_DIR=runtime)["mode"], 0o600)
        self.assertEqual(os.path.dirname(self.launch("claude", XDG_RUNTIME_DIR=runtime + "/gone")["path"]), self.home)

    def test_other_providers_are_switched_off_and_other_settings_stay(self):
        report = self.launch("claude", CLAUDE_CODE_USE_NEXT_CLOUD="1", CLAUDE_CODE_USE_POWERSHELL_TOOL="1")
        self.assertEqual([report["file"]["env"].get(f"CLAUDE_CODE_USE_{name}")
                          for name in ("NEXT_CLOUD", "ANTHROPIC_GOOGLE_CLOUD", "POWERSHELL_TOOL")], ["", "", None])
        variables = self.launch("vibe", VIBE_DISABLED_TOOLS='["bash"]')["variables"]
        self.assertEqual(json.loads(variables["VIBE_DISABLED_TOOLS"]), ["bash", "web_search"])
        [pattern] = json.loads(variables["VIBE_ALLOWED_MODELS"])
        self.assertEqual([bool(re.fullmatch(pattern.strip().removeprefix("re:"), name, re.I)) for name in (NAME, NAME.upper())], [True, False])

    def test_a_provider_gets_no_text_unnoticed(self):
        self.assertIn(b"would get the text", kvasir("launch", "claude", "--", "--settings={}", env=self.env).stderr)
        with Server(self.models[0], "--served-model-name", "mistral-small-latest") as server:
            self.fails("launch", "vibe", "--url", server.url, env=self.env, says="another served model name")

    def test_aiders_repository_map_does_not_change_with_each_question(self):
        self.assertEqual(self.launch("aider")["arguments"][-2:], ["--map-refresh", "files"])

    def test_arguments_after_the_mark_are_the_agents(self):
        words = ["--help", "--print", "--config", "none", "-c", "--url=", "", "--", "serve", "++", "[a,b]", "--version"]
        self.assertEqual(self.launch("vibe", "--", *words)["arguments"], words)
        self.assertEqual(self.launch("codex", "--", *words)["arguments"], self.launch("codex", "--")["arguments"] + words)

    def test_the_agent_has_the_input_the_exit_code_and_the_signals(self):
        self.assertEqual(kvasir("launch", "claude", stdin="7", env=self.env).returncode, 7)
        for number in (signal.SIGTERM, signal.SIGKILL):
            with subprocess.Popen([BINARY, "launch", "claude"], env=self.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                  stderr=subprocess.DEVNULL) as process:
                self.assertEqual(json.loads(process.stdout.readline())["file"]["permissions"], {"disableAutoMode": "disable"})
                process.send_signal(number)
                self.assertEqual(process.wait(), -number)

    def test_usual_spellings_of_the_address(self):
        for url in (self.server.url + "/", self.server.url + "/v1/", self.server.url.removeprefix("http://")):
            self.assertEqual(understood("vibe", self.launch("vibe", "--url", url))[0], self.server.url + "/v1")

    def test_one_of_several_models_is_loaded_and_then_is_the_default(self):
        with Server(f"--model={self.models[0]}", self.models[1], "--ctx", 512, "--models-max", 1) as server:
            self.env |= {"KVASIR_URL": server.url, "KVASIR_API_KEY": ""}
            self.fails("launch", "vibe", "--model", "three", env=self.env, says=['no model "three"', '"one", "two"'])
            for options in (["--model", "two"], []):
                self.assertEqual(understood("vibe", self.launch("vibe", *options)), (server.url + "/v1", "none", "two", 512))

    def test_a_router_with_https(self):
        certificate, key = make_certificate(self.folder, "localhost")
        with Router(self.server.url, "--tls-cert", certificate, "--tls-key", key) as router:
            url = self.env["KVASIR_URL"] = f"https://localhost:{router.port}"
            self.fails("launch", "codex", env=self.env, says="SSL_CERT_FILE")
            self.env["SSL_CERT_FILE"] = certificate
            output = wait_until(lambda: kvasir("launch", "codex", env=self.env).stdout, "the router's first health check")
            self.assertEqual(understood("codex", json.loads(output)), (url + "/v1", KEY, NAME, 768))

    def refusing_url(self):
        refuser = self.enterContext(socket.socket())
        refuser.bind(("127.0.0.1", 0))
        return f"http://127.0.0.1:{refuser.getsockname()[1]}"

    def test_a_local_server_is_reached_without_the_users_proxy(self):
        variables = self.launch("vibe", http_proxy=self.refusing_url(), NO_PROXY="example.org")["variables"]
        self.assertEqual([variables["no_proxy"], variables["NO_PROXY"]], ["example.org,127.0.0.1"] * 2)

    def test_errors_say_what_to_do(self):
        for args, variables, code, says in [
                ([], {}, 2, "AGENT is missing"),
                (["cursor"], {}, 2, "claude, codex, vibe, aider"),
                (["claude", "--resume"], {}, 2, "come after --"),
                (["codex"], {"PATH": self.home}, 2, "npm install"),
                (["codex"], {"KVASIR_API_KEY": ""}, 2, "needs a key"),
                (["codex", "--api-key", "wrong"], {}, 2, "refuses this key"),
                (["codex", "--api-key", "a\r\nb"], {}, 2, "line end"),
                (["codex", "--url", self.server.url + "/other"], {}, 2, "check --url"),
                (["codex", "--url", self.server.url + "?a=b"], {}, 2, "query"),
                (["codex", "--url", self.refusing_url()], {}, 1, "kvasir serve")]:
            with self.subTest(says):
                self.fails("launch", *args, env=self.env | variables, code=code, says=says)


if __name__ == "__main__":
    unittest.main()
