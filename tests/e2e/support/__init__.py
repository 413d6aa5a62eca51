"""What the scripts of tests/e2e share. No file imports from a `*_test.py`; `./dev check` sees to that.

A server comes from server_harness.py, and a run of the program from cli_harness.py. The package `models` builds tiny models.
"""

import pathlib
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[3] / "tools"))
