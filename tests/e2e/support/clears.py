"""A private prompt, and the files that a clear must delete."""

import glob
import os

from support.route_harness import story

PROMPT = story("private")
WHOLE = len(PROMPT) // 16 * 16  # The tokens in full blocks.
BLOCKS = WHOLE // 16 + 1  # With the tail.


def block_files(folder):
    return glob.glob(os.path.join(folder, "*", "[0-9a-f]" * 64))
