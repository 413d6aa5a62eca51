"""A reader of the manual, with a throwaway home, a checkout in it, and a terminal that has only known programs."""

import contextlib
import os
import pathlib
import shlex
import shutil
import sys

from cli_harness import BINARY, ROOT, clean_environment, make_certificate, need_program
from support.pasted_pages import FOR_DOWNLOADS, Shell

REAL_PROGRAMS = ("base64", "bash", "cat", "curl", "grep", "head", "jq", "node", "openssl", "python3")
STAND_INS = ("docker", "ln", "mkdir", "other_terminal", "rm", "sudo", "tar")
FILES_OF_CHECKOUT = ("LICENSE", "docs/page.png")
# Every failure is recorded, even one that a pipe or a substitution would hide. A server runs in a second terminal.
SHELL_SETUP = """
set -E -o pipefail
trap 'echo "failed with $?: $BASH_COMMAND" >> "$TMPDIR/failures"' ERR
command_not_found_handle() { echo "no rule of the test covers: $*" >> "$TMPDIR/failures"; return 127; }
kvasir() { if [[ $1 == serve ]]; then other_terminal "$(type -P kvasir)" "$@"; else command kvasir "$@"; fi; }
"""


class Python(Shell):
    """A Python session that keeps its variables between steps. An exception ends it."""

    PROGRAM = ["python3", "-c", """
import contextlib, os, pathlib, sys
folder, variables = pathlib.Path(os.environ["TMPDIR"]), {}
for _ in sys.stdin:
    with open(folder / "output", "w") as output, contextlib.redirect_stdout(output):
        exec((folder / "step").read_text(), variables)
    (folder / "done").touch()
"""]
    RUN_STEP = ""


def write_script(path, *command):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
    path.chmod(0o755)


class Reader:
    def __init__(self, folder):
        self.folder, self.home = folder, folder / "home"
        self.checkout = self.home / "checkout"
        (folder / "system/usr/local").mkdir(parents=True)
        self.make_programs()
        for name in FILES_OF_CHECKOUT:
            (self.checkout / name).parent.mkdir(exist_ok=True)
            shutil.copy(pathlib.Path(ROOT, name), self.checkout / name)
        self.make_certificate()

        # These would lead out of the throwaway home, or turn the disk cache off.
        unwanted = ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "HF_HOME", "HF_HUB_CACHE", "KVASIR_KV_DISK")
        environment = clean_environment(
            HOME=str(self.home), PATH=f"{self.home}/.local/bin:{folder}/system/usr/bin:{folder}/programs",
            KVASIR_THREADS="1", no_proxy="127.0.0.1,llm.example.com", MANUAL_FOLDER=str(folder),
            MANUAL_BINARY=os.path.abspath(BINARY), MANUAL_REAL_PATH=os.environ["PATH"], **FOR_DOWNLOADS)
        self.environment = {name: value for name, value in environment.items() if name not in unwanted}
        self.shell = self.python = None

    def make_programs(self):
        stand_in = [sys.executable, pathlib.Path(__file__).resolve().with_name("stand_ins.py")]
        for name in STAND_INS:
            write_script(self.folder / "programs" / name, *stand_in, name)
        for name in REAL_PROGRAMS:
            write_script(self.folder / "programs" / name, sys.executable if name == "python3" else need_program(name))
        write_script(self.checkout / "dev", *stand_in, "dev")
        write_script(self.checkout / "build/release/kvasir", os.path.abspath(BINARY))

    def make_certificate(self):
        """The reader owns a certificate for llm.example.com, and that name leads to the test's server."""
        certificate, _ = make_certificate(self.checkout, "llm.example.com")
        shutil.copy(certificate, self.checkout / "fullchain.pem")
        (self.home / ".curlrc").write_text(f"connect-to llm.example.com:443:127.0.0.1:8080\ncacert {certificate}\n")

    @contextlib.contextmanager
    def terminal(self, has_path=True):
        """A new terminal in the checkout, with an empty KV cache. With `has_path`, it finds the checkout's program."""
        shutil.rmtree(self.home / ".cache/kvasir/kv", ignore_errors=True)
        self.shell = Shell(self.folder, self.environment, self.checkout)
        try:
            self.shell.run(SHELL_SETUP + "PATH=$PWD/build/release:$PATH" * has_path)
            yield
        finally:
            self.shell.run("other_terminal")
            for session in filter(None, (self.python, self.shell)):
                session.close()
            self.shell = self.python = None

    def run_shell(self, code):
        failures = self.folder / "failures"
        failures.write_text("")
        printed = self.shell.run(code)
        if failures.read_text():
            raise AssertionError(f"{failures.read_text()}in:\n{code}which printed:\n{printed}")
        return printed

    def run_python(self, code):
        if self.python is None:  # It starts from the terminal, where a virtual environment may be active.
            self.python = Python(self.folder, {**self.environment, "PATH": self.shell.run('printf %s "$PATH"')}, self.checkout)
        return self.python.run(code)

    def run_javascript(self, code):
        (self.folder / "step.mjs").write_text(code)
        return self.run_shell('node "$TMPDIR/step.mjs"')
