#!/usr/bin/env python3
"""The environment of tests, in which the user's own settings cannot change a result.

    tools/plain_environment.py PROGRAM [ARGUMENT...]

Kvasir and the tests' clients and servers read hundreds of variables, so the list names those that stay.
Test programs start through this file. Scripts call enter(), by importing tests/e2e/cli_harness.py.
"""

import locale
import os
import re
import signal
import sys
import time

KEPT = re.compile(
    r"PATH|HOME|USER|LOGNAME|TMPDIR|LD_LIBRARY_PATH|PYTHONDONTWRITEBYTECODE"
    # For downloads.
    r"|PIP_\w+|HF_HUB_(\w+_TIMEOUT|DISABLE_XET)|SSL_CERT_(FILE|DIR)|REQUESTS_CA_BUNDLE"
    # The tests' own settings. A new one begins with KVASIR_TEST_.
    r"|KVASIR_(TEST_\w+|BIN|BINARY|PYTHON|MODELS_DIR|REQUIRE_MODELS|SKIP_REPEATS|REWRITE|ISA|GPU|FUZZ_INPUT|LIBFAKETIME"
    r"|COMPAT_ONLY|CONTRACT_SEEDS|CONTRACT_STORES|DRILLS|HANDOVERS|NODE_FETCH|REPAIR_SEEDS|S3_SERVER|SOAK_S|SOAK_SEED)"
    r"|GTEST_\w+|(A|L|T|UB)SAN_\w+|CUDA_VISIBLE_DEVICES|QEMU_CPU")
FIXED = {"LANG": "C.UTF-8", "TERM": "xterm", "PYTHONUNBUFFERED": "1"}

# For a test's downloads and builds, which need the user's proxies, mirrors, tokens and compiler cache.
USERS_ENVIRONMENT = dict(os.environ)


def enter() -> None:
    """Changes the environment of this process, and so of all that it starts."""
    for name in list(os.environ):
        if not KEPT.fullmatch(name):
            del os.environ[name]
    os.environ.update(FIXED)
    locale.setlocale(locale.LC_CTYPE, FIXED["LANG"])
    time.tzset()
    if not os.isatty(0):  # `kvasir run` would read an inherited pipe.
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)


if __name__ == "__main__":
    enter()
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the program would inherit that.
        signal.signal(number, signal.SIG_DFL)
    os.execvp(sys.argv[1], sys.argv[1:])
