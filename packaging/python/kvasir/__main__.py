"""Replaces Python by the program, which lies in this package."""

import os
import signal
import sys


def main() -> None:
    # Python ignores these signals, and the program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    program = os.path.join(os.path.dirname(__file__), "bin", "kvasir")
    os.execv(program, [program, *sys.argv[1:]])


if __name__ == "__main__":
    main()
