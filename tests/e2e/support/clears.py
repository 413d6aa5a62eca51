"""A private prompt, and the files that a clear must delete."""

import glob
import os

from cli_harness import BINARY, clean_environment
from support.launcher import NODE_READY, Service
from support.ports import free_port
from support.route_harness import story

PROMPT = story("private")
WHOLE = len(PROMPT) // 16 * 16  # The tokens in full blocks.
BLOCKS = WHOLE // 16 + 1  # With the tail.


def block_files(folder):
    return glob.glob(os.path.join(folder, "*", "[0-9a-f]" * 64))


class DiskNode(Service):
    """`kvasir store` with a directory. It can be stopped and started again."""

    def __init__(self, folder, *options):
        self.url = f"node://127.0.0.1:{free_port()}"
        self.folder = os.path.join(folder, self.url.rsplit(":", 1)[1])
        super().__init__([BINARY, "store", "--listen", self.url.removeprefix("node://"), "--memory", "32M", "--disk", self.folder,
                          *options], NODE_READY, env=clean_environment())
