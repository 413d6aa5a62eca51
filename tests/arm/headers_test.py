"""The build for aarch64 with a current g++ uses its precompiled headers, and the system headers of releases."""

import json
import pathlib
import re
import shlex
import subprocess
import unittest

BUILD = pathlib.Path(__file__).resolve().parents[2] / "build" / "arm_conda"


def commands_by_level():
    """One command for each level, without its source and its output."""
    commands = {}
    for entry in json.loads((BUILD / "compile_commands.json").read_text()):
        words = shlex.split(entry["command"])
        if "-Winvalid-pch" in words and "c++-header" not in words:
            level = [word for word in words if word.startswith("-O")][-1]
            commands[level] = words[:words.index("-o")]
    return commands


class HeadersTest(unittest.TestCase):
    def test_kvasir_needs_no_system_header_that_only_debians_newer_glibc_has(self):
        included = subprocess.check_output(["ninja", "-C", BUILD, "-t", "deps"], text=True)
        from_debian = set(re.findall(r"/arm64/usr/include/(?:aarch64-linux-gnu/)?(\S+)", included))
        self.assertIn("fmt/format.h", from_debian)
        of_system = {name for name in from_debian if re.match(r"(asm|asm-generic|bits|gnu|linux|net|netinet|sys)/", name)}
        self.assertLessEqual(of_system, {"sys/single_threaded.h"})  # libstdc++ takes it if it is there.

    def test_no_level_of_optimization_rejects_the_precompiled_headers(self):
        commands = commands_by_level()
        self.assertLessEqual({"-Og", "-O1", "-O2"}, commands.keys())
        for level, words in commands.items():
            with self.subTest(level):
                done = subprocess.run([*words, "-fsyntax-only", "empty.cc"], cwd=BUILD, capture_output=True, text=True, check=False)
                self.assertEqual((done.returncode, done.stderr), (0, ""))


if __name__ == "__main__":
    unittest.main()
