"""Follows the README and the pages for newcomers as a reader would, and expects the outputs that they show.

Each block runs unchanged, in a throwaway home, with small released models on the pages' own port. In an output, `...`
stands for any text. A block or a program that no rule here covers fails the test.

Three kinds of commands are checked only in part:
- Those that compile, change the system or need a container engine run through stand_ins.py.
- A server of a large model is planned by `kvasir inspect`, within the memory that its heading names.
- A command within a sentence must be one that a block runs, or have only words that its program's help lists.
"""

import json
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "bench" / "peers"))
from cli_harness import ROOT, flags_without_help, kvasir
from support.pasted_pages import HEADING_OR_BLOCK, Step, need_free_port, steps_of
from reader import Reader
import model_fit
import shapes

README, INSTALLING, FIRST_REQUESTS, CHOOSING, CACHING, SERVICE, HELP = PAGES = (
    "README.md", "docs/INSTALLING.md", "docs/FIRST_REQUESTS.md", "docs/CHOOSING_A_MODEL.md", "docs/KV.md",
    "docs/guides/SERVICE.md", "docs/HELP.md")
PAGES_MODEL = "ibm-granite/granite-4.0-350m"
# These print times, sizes or versions, so their numbers are not compared.
HAS_OWN_NUMBERS = re.compile(r"\./dev run|kvasir (inspect|list|version)")
# The repositories that are too large to download, and the placeholders of shapes.py that have their shapes.
PLACEHOLDERS = {"unsloth/Qwen3.5-4B-GGUF:Q4_K_M": "qwen3.5-4b-whole", "ggml-org/gpt-oss-20b-GGUF": "gpt-oss-20b-whole",
                "unsloth/Qwen3.5-35B-A3B-GGUF:Q4_K_M": "qwen3.5-35b-a3b-whole"}
SHIPPING = "Ship a document's KV"  # tests/e2e/ship_kv_test.py runs this section, with a folder for each machine.
READY = "ready on"  # The pages quote this from the log.
# Only compiling could check these. `./dev test install` installs from git, and its packages come from CMake's rules.
NEED_A_COMPILER = ("pip install git+URL", "cmake --install build/release --prefix /usr/local")


def text_of(page):
    return pathlib.Path(ROOT, page).read_text()


def commands_in_sentences(page):
    """The code spans that begin like a command: a program's name, and another word."""
    prose = HEADING_OR_BLOCK.sub("", text_of(page))
    spans = re.findall(r"`([^`\n]+)`", prose)
    return [span for span in spans if re.match(r"(\./)?[a-z][a-z0-9]* ", span) and span != READY]


def pattern_of(step):
    pattern = "(?s:.*)".join(map(re.escape, step.shown.strip().split("...")))
    if HAS_OWN_NUMBERS.search(step.code):
        pattern = re.sub(r"(\\ )*\d(\d|,\d|\\\.\d)*", lambda _: r" *\d[\d,.]*", pattern)
    return rf"\A\s*{pattern}\s*\Z"


class PagesTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        need_free_port(8080)
        cls.reader = Reader(pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory())))

    def run_step(self, step):
        runners = {"sh": self.reader.run_shell, "python": self.reader.run_python, "js": self.reader.run_javascript}
        if step.language == "text" and step.code.startswith("first request"):  # The sketch of three prompts.
            return
        if step.heading == SHIPPING:
            return
        self.assertIn(step.language, runners, f"no rule of the test covers this block:\n{step.code}")
        if size := re.fullmatch(r"(\d+) GB", step.heading):
            self.assert_fits(step.code, int(size[1]))
            return
        printed = runners[step.language](step.code)
        if step.shown and not re.search(pattern_of(step), printed):
            self.fail(f"this code:\n{step.code}\nprinted:\n{printed}\nbut the page shows:\n{step.shown}")

    def assert_fits(self, command, machine_gib):
        program, subcommand, model, *_ = shlex.split(command)
        self.assertEqual((program, subcommand), ("kvasir", "serve"))
        self.assertEqual(flags_without_help(("serve",), command), set())
        if model in PLACEHOLDERS:
            path = self.reader.folder / "placeholder.gguf"
            model_fit.write(shapes.SHAPES[PLACEHOLDERS[model]](), path)
            model = str(path)
        available_bytes = (machine_gib - model_fit.SYSTEM_GIB) << 30
        inspect = ["kvasir", "inspect", model, "--json", "--available-memory", str(available_bytes)]
        # The exit code says whether the model fits this machine, which does not matter here.
        plan = json.loads(self.reader.run_shell(f"{shlex.join(inspect)} || true"))["memory_plan"]
        self.assertLessEqual(plan["total_bytes"], available_bytes)
        self.assertEqual(plan["disk_bytes"], 0)

    def follow(self, page, has_path=True, first=""):
        with self.reader.terminal(has_path):
            self.reader.run_shell(first)
            for step in steps_of(text_of(page)):
                with self.subTest(step.heading):
                    self.run_step(step)

    def test_the_readme(self):
        self.follow(README, has_path=False)

    def test_first_requests(self):
        self.follow(FIRST_REQUESTS)

    def test_choosing_a_model(self):
        self.follow(CHOOSING)

    def test_prefix_caching(self):
        self.follow(CACHING)

    def test_running_as_a_service(self):
        self.follow(SERVICE, has_path=False)
        for folder in ("etc/kvasir", "var/cache/kvasir", "var/lib/kvasir", "data/kv", "usr/bin/kvasir"):
            self.assertFalse((self.reader.folder / "system" / folder).exists(), folder)

    def test_help(self):
        # Its reader has a running server, and a question about it.
        self.follow(HELP, first=f"kvasir serve {PAGES_MODEL} --fast")

    def test_uninstalling_leaves_only_the_models_of_other_programs(self):
        # By its name it runs last, which spares the others a second download of the model that it deletes.
        hub = self.reader.home / ".cache/huggingface/hub"
        foreign = hub / "models--other--model/blobs/weights"
        foreign.parent.mkdir(parents=True)
        foreign.touch()
        with self.reader.terminal():
            self.reader.run_shell(f"kvasir run {PAGES_MODEL} --fast -n 1 Hello")
            # The page says to remove each listed model, and shows the command for only one.
            listed = json.loads(self.reader.run_shell("kvasir list --json"))["models"]
            for name in {model["name"].partition(":")[0] for model in listed} - {PAGES_MODEL}:
                self.reader.run_shell(f"kvasir rm {name}")
        self.follow(INSTALLING, has_path=False)
        self.assertTrue(foreign.exists())
        self.assertEqual(list(hub.glob("models--ibm-granite--*")), [])
        self.assertEqual([path for path in self.reader.home.glob(".*/**/kvasir*") if "pip" not in path.parts], [])

    def test_commands_in_sentences_exist(self):
        code = "".join(step.code for page in PAGES for step in steps_of(text_of(page)))
        help_of_dev = subprocess.check_output([pathlib.Path(ROOT, "dev"), "help"], text=True)
        for page in PAGES:
            for command in commands_in_sentences(page):
                program, subcommand, *_ = command.split()
                with self.subTest(page=page, command=command):
                    if program == "kvasir":
                        self.assertEqual(kvasir("help", subcommand).returncode, 0)
                        self.assertEqual(flags_without_help((subcommand,), command), set())
                    elif program == "./dev":
                        self.assertIn(f"\n  {subcommand} ", help_of_dev)
                    else:
                        self.assertTrue(command in code or command in NEED_A_COMPILER, "no rule of the test covers it")

    def test_options_in_sentences_exist(self):
        for page in PAGES:
            options = " ".join(re.findall(r"`(--[^`\n]+)`", HEADING_OR_BLOCK.sub("", text_of(page))))
            self.assertEqual(flags_without_help(("serve",), options), set(), page)

    def test_a_step_without_a_rule_or_with_another_output_fails(self):
        with self.reader.terminal():
            for step in (Step("", "sh", "echo $(wget --version)"), Step("", "sh", "sudo true"), Step("", "sh", "./dev ci"),
                         Step("", "sh", "kvasir no-such-command | cat"), Step("", "ini", "port = 1"),
                         Step("", "sh", "echo 12 tokens", "13 tokens"), Step("", "python", "print(1 / 0)")):
                with self.subTest(step.code), self.assertRaises(AssertionError):
                    self.run_step(step)


if __name__ == "__main__":
    unittest.main()
