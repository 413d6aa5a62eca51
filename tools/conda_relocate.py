#!/usr/bin/env python3
"""Makes copies of conda-forge's libraries look for their files below /usr. cmake/InstallSteps.cmake calls it.

    tools/conda_relocate.py ENVIRONMENT FOLDER

An installer writes the environment's path into libraries, which then read settings, certificates and plug-ins from
there. On the machine that gets Kvasir's package, that path may be anybody's.
"""

import os
import re
import sys
from pathlib import Path


def relocated(library: bytes, environment: bytes) -> bytes:
    def shorten(text: re.Match[bytes]) -> bytes:
        path = text[0].replace(environment + b"/share/terminfo", b"/lib/terminfo:/usr/share/terminfo")
        return path.replace(environment, b"/usr").ljust(len(text[0]), b"\0")

    result = re.sub(re.escape(environment) + rb"[^\0]*", shorten, library)
    if len(result) != len(library):
        sys.exit(f"the path {os.fsdecode(environment)} is too short to be replaced")
    return result


if __name__ == "__main__":
    for file in Path(sys.argv[2]).iterdir():
        file.write_bytes(relocated(file.read_bytes(), os.fsencode(sys.argv[1])))
