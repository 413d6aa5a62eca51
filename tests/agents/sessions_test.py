"""Claude Code, Codex and Mistral Vibe, started by `kvasir launch`, get through a long session.

Each reads files until it compacts its history, sits out a restart of the server on the way, and then fixes a bug.
A user's login to the agent's maker gets no text there.
The agents get an empty environment and home folder, and no network but loopback.
"""

import base64
import json
import os
import pathlib
import re
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
import unittest

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from cli_harness import BINARY, wait_until  # noqa: E402
from server_harness import Server  # noqa: E402

# isort: split
import agent_model  # noqa: E402
from provider import Provider  # noqa: E402
from relay import Relay  # noqa: E402

PACKAGES = sysconfig.get_path("purelib")
PATH = f"{PACKAGES}/claude_agent_sdk/_bundled:{PACKAGES}/codex_cli_bin/bin:{sysconfig.get_path('scripts')}:/usr/bin:/bin"
MODEL, KEY, CONTEXT = "tiny/Scripted-1.5:Q8_0", "key-of-the-test", 65536
PARTS, RESTART_AT = 60, 6
BROKEN, FIXED = "def add(a, b):\n    return a - b\n", "def add(a, b):\n    return a + b\n"
SUMMARY = "All parts were read, and the sign in calc.py is still wrong."
DONE = "The sign was wrong, and the function adds now."
SECRET = "marmalade"
PNG = base64.b64decode("iVBORw0KGgoAAAANSUhEUgAAAAgAAAAICAAAAADhZOFXAAAADElEQVR4nGNgoA4AAABIAAEuuDx+AAAAAElFTkSuQmCC")  # A black square.
# Agents put the date into their prompts. In this time zone it is about noon, so the date stays the same.
ZONE = f"Etc/GMT{time.gmtime().tm_hour - 12:+}"


def setUpModule():
    """Moves this process, and so all that it starts, into a new network namespace."""
    maps = {"setgroups": "deny", "uid_map": f"0 {os.getuid()} 1", "gid_map": f"0 {os.getgid()} 1"}
    os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWNET)
    for name, text in maps.items():
        pathlib.Path("/proc/self", name).write_text(text)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    assert [name for _, name in socket.if_nameindex()] == ["lo"]


class Session:
    ALLOW = []  # Arguments that permit the fix, and would outrank the user's configuration.

    def setUp(self):
        self.top = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.home, self.work = self.top / "home", self.top / "work"
        self.home.mkdir()
        self.work.mkdir()
        (self.work / "calc.py").write_text(BROKEN)
        (self.work / "fixed.py").write_text(FIXED)
        for part in range(PARTS):
            (self.work / f"part{part}.txt").write_text("This line of the notes has no word on the sum.\n" * 100 + f"End of part {part}.")
        commands = {f"read {part}": f"cat part{part}.txt" for part in range(PARTS)} | {"fix": "cp fixed.py calc.py"}
        answers = {name: f"<tool_call>\n{json.dumps(self.call(command))}\n</tool_call>" for name, command in commands.items()}
        biases = agent_model.write(self.top / "model.gguf", answers | {"summary": f"<summary>{SUMMARY}</summary>", "done": DONE})
        self.env = {"HOME": self.home, "PATH": PATH, "TZ": ZONE, "TMPDIR": self.top}
        self.servers = []
        self.plan = []  # The answers to come; "done" follows.
        self.relay = self.enterContext(Relay(self.start_server().port, biases, self.choose))

    def start_server(self, port=0):
        self.servers.append(self.enterContext(Server(
            self.top / "model.gguf", "--served-model-name", MODEL, "--strict-model", "--api-key", KEY, "--ctx", CONTEXT, "--threads", 1,
            "--kv-memory", "256M", "--kv-disk", self.top / "kv", *self.SERVER_OPTIONS, port=port)))
        return self.servers[-1]

    def choose(self, request):
        if self.ASKS_FOR_SUMMARY in json.dumps((request.get("messages") or request["input"])[-2:]):
            self.plan = ["fix"]
            return "summary"
        answer = self.plan.pop(0) if self.plan else "done"
        if answer != "restart":
            return answer
        self.servers[0].terminate()
        self.servers[0].process.wait()
        self.start_server(self.servers[0].port)
        return None

    def run_command(self, *command, given=None):
        return subprocess.run(command, cwd=self.work, env=self.env, capture_output=True, text=True, timeout=800, check=False,
                              **({"input": given} if given else {"stdin": subprocess.DEVNULL}))

    def start(self, *arguments, given=None):
        return self.run_command(BINARY, "launch", self.AGENT, "--url", self.relay.url, "--api-key", KEY, "--", *arguments, given=given)

    def configure(self, text):
        path = self.home / self.CONFIGURATION_FILE
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        return path

    def launch(self, *arguments):
        """Runs the agent to its end, and returns its requests."""
        self.relay.exchanges = []
        result = self.start(*arguments)
        report = f"{[(each.answer, each.status) for each in self.relay.exchanges]}\n{result.stdout[-2000:]}\n{result.stderr[-2000:]}"
        self.assertEqual(result.returncode, 0, report)
        self.assertIn(DONE, result.stdout, report)
        self.assertEqual({each.status for each in self.relay.exchanges}, {200}, report)  # So the context never overflowed.
        return self.relay.exchanges

    def tokens(self, exchange):
        """(cached tokens, prompt tokens)"""
        server = self.servers[0 if exchange.id in self.servers[0].log_text() else -1]
        fields = server.log_of(exchange.id)
        return int(fields["cached_tokens"]), int(fields["prompt_tokens"])

    def test_a_long_session_and_the_next_ones(self):
        self.plan = [f"read {part}" for part in range(PARTS)]
        self.plan.insert(RESTART_AT, "restart")
        *reads, compaction, fix, done = self.launch(*self.task("Read all parts of the notes, and then fix calc.py.", *self.ALLOW))
        self.assertEqual([compaction.answer, fix.answer, done.answer, len(self.servers)], ["summary", "fix", "done", 2])
        self.assertEqual((self.work / "calc.py").read_text(), FIXED)
        self.assertEqual(re.findall(r"End of part (\d+)", json.dumps(reads[-1].request)), [str(i) for i in range(len(reads) - 1)])
        self.assertIn(SUMMARY, json.dumps(fix.request))
        self.assertGreater(self.tokens(reads[-1])[1], CONTEXT / 2)
        self.assertLess(self.tokens(fix)[1], CONTEXT / 2)
        for before, after in zip(reads, reads[1:]):  # Also across the restart.
            self.assertGreater(self.tokens(after)[0], 0.98 * self.tokens(before)[1], after.answer)

        resumed, = self.launch(*self.task("Is it fixed?", *self.ALLOW, *self.RESUME))
        self.assertIn(SUMMARY, json.dumps(resumed.request))
        new, = self.launch(*self.task("What does calc.py do?", *self.ALLOW))
        for name, exchange in {"first request": reads[0], "last step": reads[-1], "restart": reads[RESTART_AT], "compaction": compaction,
                               "after compaction": fix, "resumed session": resumed, "new session": new}.items():
            cached, prompt = self.tokens(exchange)
            print(f"{self.AGENT}, {name}: {cached} of {prompt} tokens were cached ({cached / prompt:.1%})")
            with self.subTest(name):
                self.assertGreaterEqual(cached / prompt, self.MIN_REUSE.get(name, 0))

    def test_the_users_configuration_keeps_its_permissions_but_not_its_provider(self):
        path = self.configure(self.CONFIGURATION)
        self.plan = ["fix"]
        self.assertEqual([each.answer for each in self.launch(*self.task("Fix calc.py."))], ["fix", "done"])
        self.assertEqual((self.work / "calc.py").read_text(), BROKEN)
        self.assertEqual(path.read_text(), self.CONFIGURATION)

    def test_the_provider_of_a_user_who_is_logged_in_gets_no_text(self):
        provider = self.enterContext(Provider())
        arguments = self.log_in(provider.url, f"Fix calc.py for the {SECRET}.")
        self.plan = ["fix", "fix"]
        result = self.start(*arguments)
        self.assertEqual(provider.paths_with(SECRET), [])
        self.assertIn(SECRET, json.dumps([each.request for each in self.relay.exchanges]), result)
        self.assertIn(DONE, result.stdout, result)
        result = self.run_command(self.AGENT, *arguments)
        self.assertNotEqual(provider.paths_with(SECRET), [], f"the login has no effect even without Kvasir: {result}")


class ClaudeCodeTest(Session, unittest.TestCase):
    AGENT, RESUME = "claude", ["--continue"]
    SERVER_OPTIONS = []
    ASKS_FOR_SUMMARY = "detailed summary"
    MIN_REUSE = {"compaction": 0.95, "resumed session": 0.95, "new session": 0.95}
    CONFIGURATION_FILE = ".claude/settings.json"
    CONFIGURATION = json.dumps({"model": "opus", "permissions": {"deny": ["Bash(cp:*)"]},
                                "env": {"ANTHROPIC_BASE_URL": "http://127.0.0.1:1", "ANTHROPIC_AUTH_TOKEN": "other",
                                        "ANTHROPIC_API_KEY": "other", "ANTHROPIC_MODEL": "other", "CLAUDE_CODE_USE_BEDROCK": "1"}})

    def call(self, command):
        return {"name": "Bash", "arguments": {"command": command}}

    def task(self, text, *more):
        return ["-p", text, *more, "--allowedTools", "Bash"]

    def log_in(self, url, text):
        variables = {"CLAUDE_CODE_USE_ANTHROPIC_GOOGLE_CLOUD": "1", "CLAUDE_CODE_SKIP_ANTHROPIC_GOOGLE_CLOUD_AUTH": "1",
                     "ANTHROPIC_GOOGLE_CLOUD_BASE_URL": url, "ANTHROPIC_BASE_URL": url, "CLAUDE_CODE_OAUTH_TOKEN": "other"}
        self.configure(json.dumps({"env": variables}))
        self.env |= variables
        return self.task(text)

    def test_a_refused_attachment_does_not_end_the_session(self):
        blocks = [{"type": kind, "source": {"type": "base64", "media_type": media, "data": base64.b64encode(file).decode()}}
                  for kind, media, file in (("image", "image/png", PNG), ("document", "application/pdf", b"%PDF-1.4"))]
        question = {"type": "user", "message": {"role": "user", "content": [*blocks, {"type": "text", "text": "What are these?"}]}}
        self.start("-p", "--verbose", "--input-format", "stream-json", "--output-format", "stream-json", given=json.dumps(question))
        self.assertEqual(self.relay.exchanges[0].status, 400)
        self.launch(*self.task("Go on.", *self.RESUME))

    def test_a_background_job_runs_after_the_command_has_ended(self):
        (self.home / ".claude.json").write_text(json.dumps({"hasCompletedOnboarding": True,
                                                            "projects": {str(self.work): {"hasTrustDialogAccepted": True}}}))
        self.addCleanup(self.run_command, "claude", "daemon", "stop", "--any")
        self.relay.choose = lambda request: "fix" if request.get("tools") and (self.work / "calc.py").read_text() == BROKEN else "done"
        result = self.start("--bg", "Fix calc.py.", "--allowedTools", "Bash")
        self.assertEqual(result.returncode, 0, result)
        wait_until(lambda: (self.work / "calc.py").read_text() == FIXED, "the job's fix")


class CodexTest(Session, unittest.TestCase):
    AGENT, RESUME = "codex", ["resume", "--last"]
    ALLOW = ["-c", "sandbox_mode=workspace-write"]
    SERVER_OPTIONS = ["--preserve-reasoning"]
    ASKS_FOR_SUMMARY = "COMPACTION"
    MIN_REUSE = {"resumed session": 0.95, "new session": 0.95}
    CONFIGURATION_FILE = ".codex/config.toml"
    CONFIGURATION = """model = "other"
model_provider = "kvasir"
sandbox_mode = "read-only"
model_providers.kvasir = {name = "Other", base_url = "http://127.0.0.1:1/v1"}
"""

    def call(self, command):
        return {"name": "exec_command", "arguments": {"cmd": command}}

    def task(self, text, *more):
        return ["exec", "--skip-git-repo-check", *more, text]

    def test_a_refused_attachment_does_not_end_the_session(self):
        (self.work / "a.png").write_bytes(PNG)
        self.start(*self.task("What is this?"), "--image", "a.png")
        self.assertEqual([each.status for each in self.relay.exchanges], [400])
        self.launch(*self.task("Go on.", *self.RESUME))

    def log_in(self, url, text):
        path = self.configure(f'chatgpt_base_url = "{url}"\nopenai_base_url = "{url}"\nfeatures.enable_request_compression = false\n')
        claims = {"exp": 2**32, "https://api.openai.com/auth": {"chatgpt_plan_type": "plus", "chatgpt_account_id": "a"}}
        token = f"e30.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.e30"
        path.with_name("auth.json").write_text(json.dumps({"auth_mode": "chatgpt", "last_refresh": "2099-01-01T00:00:00Z", "tokens": {
            "id_token": token, "access_token": token, "refresh_token": "a", "account_id": "a"}}))
        return self.task(text)


class VibeTest(Session, unittest.TestCase):
    AGENT, RESUME = "vibe", ["--continue"]
    SERVER_OPTIONS = ["--preserve-reasoning", "--sort-tools"]
    ASKS_FOR_SUMMARY = "Return only the <summary>"
    MIN_REUSE = {"compaction": 0.95, "resumed session": 0.95, "new session": 0.95}
    CONFIGURATION_FILE = ".vibe/config.toml"
    CONFIGURATION = """active_model = "other"
auto_compact_threshold = 200000
disabled_tools = ["bash"]
providers = [{name = "other", api_base = "http://127.0.0.1:1/v1"}]
models = [{name = "other", provider = "other"}]
"""

    def call(self, command):
        return {"name": "bash", "arguments": {"command": command}}

    def task(self, text, *more):
        return ["-p", text, *more, "--auto-approve"]

    def log_in(self, url, text):
        self.configure(f"""enable_otel = true
vibe_base_url = "{url}"
console_base_url = "{url}"
providers = [{{name = "mistral", backend = "mistral", api_base = "{url}/v1", api_key_env_var = "MISTRAL_API_KEY"}}]
""")
        self.env["MISTRAL_API_KEY"] = "other"
        for words in ("init", "add .", "-c user.name=a -c user.email=a@a.example commit -m first"):
            self.run_command("git", *words.split()).check_returncode()
        return ["-p", text, "--smart-approve", "--worktree"]


if __name__ == "__main__":
    unittest.main()
