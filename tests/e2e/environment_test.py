"""The user's variables reach neither the tests nor their servers and clients, but they do reach downloads."""

import json
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import unittest

from cli_harness import BINARY, ROOT
from plain_environment import KEPT

FOREIGN = {"LLAMA_BIN": "/opt/llama", "VLLM_API_KEY": "k", "KVASIR_API_KEY": "k", "KVASIR_CTX": "many", "OLLAMA_MODELS": "/none",
           "AWS_PROFILE": "none", "OPENAI_ORG_ID": "o", "ANTHROPIC_AUTH_TOKEN": "k", "PGHOST": "/none", "ETCD_NAME": "e",
           "REDISCLI_AUTH": "k", "HF_HUB_OFFLINE": "1", "HF_TOKEN": "k", "XDG_CACHE_HOME": "/dev/null", "NO_COLOR": "1",
           "STATE_DIRECTORY": "/dev/null", "COLUMNS": "20", "LC_ALL": "POSIX", "TZ": "XYZ-14", "UCX_TLS": "none"}
NEEDED = {"KVASIR_TEST_SEED": "17", "GTEST_FILTER": "A.*", "PIP_DEFAULT_TIMEOUT": "7", "HF_HUB_DOWNLOAD_TIMEOUT": "7"}
# The client is imported first, as in many scripts.
SCRIPT = """
import openai, sys
from server_harness import Server
import plain_environment, scripted_model
scripted_model.write(sys.argv[1], {"": "Hello."})
with Server(sys.argv[1], "--threads", 1, "--ctx", 256) as server:
    client = openai.OpenAI(base_url=server.url + "/v1", api_key="none", max_retries=0, timeout=60)
    reply = client.chat.completions.create(model=client.models.list().data[0].id, messages=[{"role": "user", "content": "Hi"}])
    print(reply.choices[0].message.content, server.log_text())
print("downloads use", plain_environment.USERS_ENVIRONMENT["https_proxy"])
"""


class EnvironmentTest(unittest.TestCase):
    def setUp(self):
        refusing = self.enterContext(socket.socket())  # Bound, but it does not listen.
        refusing.bind(("127.0.0.1", 0))
        self.proxy = f"http://127.0.0.1:{refusing.getsockname()[1]}"
        self.foreign = FOREIGN | dict.fromkeys(("http_proxy", "https_proxy", "ALL_PROXY"), self.proxy)

    def output_of(self, *command):
        return subprocess.check_output(command, env=os.environ | self.foreign | NEEDED, cwd=f"{ROOT}/tests/e2e", text=True)

    def test_a_script_and_its_server_ignore_the_users_settings(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        output = self.output_of(sys.executable, "-c", SCRIPT, f"{folder}/m.gguf")
        self.assertTrue(output.startswith("Hello."), output)
        self.assertNotRegex(output, "LLAMA_|VLLM_")
        self.assertIn(f"downloads use {self.proxy}", output)

    def test_a_program_gets_only_the_tests_settings_and_no_ignored_signal(self):
        plain = f"{ROOT}/tools/plain_environment.py"
        got = dict(entry.split("=", 1) for entry in self.output_of(plain, "env", "-0").split("\0")[:-1])
        self.assertEqual(got.keys() & self.foreign.keys(), set())
        self.assertLessEqual(NEEDED.items(), got.items())
        ignored = ("grep", "SigIgn", "/proc/self/status")
        self.assertEqual(self.output_of(plain, *ignored), self.output_of(*ignored))

    def test_each_test_program_of_the_queue_starts_in_it(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())  # CTest writes a log where it runs.
        pathlib.Path(folder, "CTestTestfile.cmake").write_text(
            f'set(PRESETS "{os.path.dirname(BINARY)}")\ninclude("{ROOT}/cmake/KvasirQueue.cmake")\n')
        listing = self.output_of("ctest", "--test-dir", folder, "--show-only=json-v1")
        commands = [" ".join(test["command"]) for test in json.loads(listing[listing.index("{"):])["tests"]]
        programs = [command for command in commands if re.search(r"/\w+_test( |$)", command)]
        self.assertTrue(programs)
        self.assertEqual([command for command in programs if "plain_environment.py" not in command], [])

    def test_each_variable_that_a_test_reads_is_kept(self):
        top = pathlib.Path(ROOT)
        reading = re.compile(r'(?:getenv\(|os\.environ\.get\()"(\w+)"|"(\w+)" in os\.environ')
        for pattern in ("tests/**/*.py", "tests/**/*.cc", "src/**/*_test.cc", "src/**/*_test.h"):
            for path in top.glob(pattern):
                for names in reading.findall(path.read_text()):
                    self.assertTrue(KEPT.fullmatch("".join(names)), (path, names))


if __name__ == "__main__":
    unittest.main()
