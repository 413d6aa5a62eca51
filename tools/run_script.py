#!/usr/bin/env python3
"""Runs the tests of one script, as `python -m unittest discover` does.

    tools/run_script.py FOLDER FILE

The vendors' SDKs create thousands of classes when they are imported. The garbage collector would search those again
and again, which takes a third of the import's time. So it pauses during the imports, and then ignores their objects.
"""

import gc
import os
import sys
import unittest


class Program(unittest.TestProgram):
    def runTests(self) -> None:
        gc.freeze()
        gc.enable()
        super().runTests()


if __name__ == "__main__":
    folder, file = sys.argv[1:]
    sys.path[0] = os.getcwd()
    gc.disable()
    Program(module=None, argv=["unittest", "discover", "-v", "-s", folder, "-p", file])
