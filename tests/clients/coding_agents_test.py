"""Two open-source coding agents mend a file in several rounds of tools: Codex CLI and mini-swe-agent."""

import json
import os
import pathlib
import socket
import subprocess
import sys
import tempfile

import codex_cli_bin
from client_harness import ClientTest, call

TASK = "The check of calc.py fails. Mend it."
BROKEN = "def add(a, b):\n    return a - b\n"
CHECK = "import calc\nprint('check:', 'passed' if calc.add(2, 3) == 5 else 'failed')\n"
DONE = "The sign was wrong, and the check passes now."


def script(run, last):
    """What the model says to the task and to each result. `run` makes the call of a command."""
    return {"tool: check: passed": last,
            "tool: saved it": run(f"{sys.executable} -B check.py"),
            "tool: a - b": run("sed -i 's/-/+/' calc.py && echo saved it"),
            "": run("cat calc.py")}


class Agent:
    def work(self, command, **variables):
        """Runs the agent in a folder with the broken file, and checks the file and the reuse. Returns its output."""
        with tempfile.TemporaryDirectory() as home, tempfile.TemporaryDirectory() as folder, socket.socket() as refuser:
            source = pathlib.Path(folder, "calc.py")
            source.write_text(BROKEN, encoding="ascii")
            pathlib.Path(folder, "check.py").write_text(CHECK, encoding="ascii")
            # What is not meant for the server goes to a proxy that refuses it.
            refuser.bind(("127.0.0.1", 0))
            proxy = f"http://127.0.0.1:{refuser.getsockname()[1]}"
            environment = {"PATH": os.environ["PATH"], "HOME": home, "DO_NOT_TRACK": "1", "NO_PROXY": "127.0.0.1",
                           "HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, **variables}
            result = subprocess.run(command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, capture_output=True,
                                    text=True, timeout=300, check=False)
            self.assertEqual(result.returncode, 0, result.stdout[-3000:] + result.stderr[-3000:])
            self.assertEqual(source.read_text(encoding="ascii"), BROKEN.replace("-", "+"))
        # Four requests, each of which continues the one before.
        self.assertEqual(self.server.wait_for_metric("kvasir_api_request_seconds_count", lambda n: n >= 4), 4)
        metrics = self.server.metrics()
        self.assertGreater(metrics["kvasir_engine_cached_tokens_total"], 0.65 * metrics["kvasir_engine_prompt_tokens_total"])
        self.assertEqual(self.server.request("GET", "/v1/kv/losses")[2]["data"], [])
        return result.stdout


class CodexTest(Agent, ClientTest):
    ANSWERS = script(lambda command: call("exec_command", cmd=command), DONE)

    def test_a_task(self):
        settings = {"model": '"scripted"', "model_provider": '"kvasir"', "sandbox_mode": '"workspace-write"',
                    "model_providers.kvasir": f'{{name="Kvasir", base_url="{self.url}", wire_api="responses"}}',
                    "analytics.enabled": "false", "otel.metrics_exporter": '"none"', "features.plugins": "false",
                    "check_for_update_on_startup": "false"}
        output = self.work([os.path.join(os.path.dirname(codex_cli_bin.__file__), "bin", "codex"), "exec",
                            "--skip-git-repo-check", "--json",
                            *(word for name, value in settings.items() for word in ("-c", f"{name}={value}")), TASK])
        items = [event["item"] for event in map(json.loads, output.splitlines()) if event["type"] == "item.completed"]
        self.assertEqual(items[-1]["text"], DONE)


class MiniSweAgentTest(Agent, ClientTest):
    ANSWERS = script(lambda command: call("bash", command=command),
                     call("bash", command="echo COMPLETE_TASK_AND_SUBMIT_FINAL_OUTPUT"))

    def test_a_task(self):
        self.work([sys.executable, "-m", "minisweagent", "--model", "openai/any", "--yolo", "--exit-immediately",
                   "--task", TASK],
                  OPENAI_API_BASE=self.url, OPENAI_API_KEY="none", MSWEA_CONFIGURED="true",
                  MSWEA_COST_TRACKING="ignore_errors", LITELLM_LOCAL_MODEL_COST_MAP="True")
