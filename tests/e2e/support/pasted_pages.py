"""What the tests share that paste a page's code into a terminal: the page's steps, and the terminal."""

import os
import re
import signal
import socket
import subprocess
from typing import NamedTuple

from cli_harness import wait_until
from plain_environment import USERS_ENVIRONMENT

FOR_DOWNLOADS = {name: value for name, value in USERS_ENVIRONMENT.items()
                 if name.startswith("HF_") or name.lower() == "https_proxy"}
HEADING_OR_BLOCK = re.compile(r"(?m)^#+ (?P<heading>.*)|^(?P<indent> *)```(?P<language>.*)\n(?P<code>(?s:.*?))^ *```$")


class Step(NamedTuple):
    heading: str
    language: str
    code: str
    shown: str = ""  # The output, if a block of `text` follows the code directly.


def steps_of(page):
    """A step for each block of the page that is not an output."""
    steps, heading, end_of_step = [], "", None
    for match in HEADING_OR_BLOCK.finditer(page):
        if match["heading"]:
            heading = match["heading"]
            continue
        code = re.sub(f"(?m)^{match['indent']}", "", match["code"])  # A block may be part of a list.
        if match["language"] == "text" and end_of_step and page[end_of_step:match.start()].isspace():
            steps[-1] = steps[-1]._replace(shown=code)
        else:
            steps.append(Step(heading, match["language"], code))
            end_of_step = match.end()
    return steps


def section_of(page: str, title: str) -> str:
    """The text from the second-level heading `title` to the next such heading."""
    return page.split(f"\n## {title}\n")[1].split("\n## ")[0]


def need_free_port(port):
    socket.create_server(("127.0.0.1", port)).close()  # Fails if another program has it.


class Shell:
    """A bash that keeps its variables and jobs between steps. `folder` is its TMPDIR, and holds the current step."""

    PROGRAM = ["bash"]
    RUN_STEP = 'source "$TMPDIR/step" < /dev/null > "$TMPDIR/output"; : > "$TMPDIR/done"'

    def __init__(self, folder, environment, cwd=None):
        self.folder = folder
        self.process = subprocess.Popen(self.PROGRAM, stdin=subprocess.PIPE, env={**environment, "TMPDIR": str(folder)},
                                        cwd=cwd, text=True, start_new_session=True)

    def run(self, code):
        """Returns its standard output."""
        (self.folder / "step").write_text(code)
        print(self.RUN_STEP, file=self.process.stdin, flush=True)
        wait_until(lambda: (self.folder / "done").exists() or self.process.poll() is not None, code, limit_s=600)
        if self.process.returncode is not None:
            raise AssertionError(f"the interpreter has ended with {self.process.returncode} in:\n{code}")
        (self.folder / "done").unlink()
        return (self.folder / "output").read_text()

    def close(self):
        try:
            os.killpg(self.process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        self.process.communicate()
