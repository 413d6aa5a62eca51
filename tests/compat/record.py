#!/usr/bin/env python3
"""Records what the program of a release offers, computes and stores. The tests beside this file check later programs.

usage: KVASIR_BINARY=PROGRAM tests/compat/record.py RELEASE [PART...]

PART is the name of a test without _test.py; the default is all. Those with responses or chats need Debian's
libfaketime, erasure_notes also needs strace, and chats a browser.
A record is written once, with the release's own program. Never record again to make a test pass.
It leaves out what the record of another release has alike, so that nothing is tested twice.
"""

import importlib
import json
import sys

from harness import HERE

PARTS = sorted(path.name.removesuffix("_test.py") for path in HERE.glob("*_test.py"))


def without_known(record, part, folder):
    for path in HERE.glob(f"releases/*/{part}.json"):
        known = {} if path.parent == folder else json.loads(path.read_text())
        if part == "surface":
            record = {group: new for group, items in record.items()
                      if (new := sorted(set(items) - set(known.get(group, ()))))}
        else:
            record = {key: value for key, value in record.items() if value != known.get(key)}
    return record


def main():
    if len(sys.argv) < 2 or sys.argv[1].startswith("-") or not set(sys.argv[2:]) <= set(PARTS):
        sys.exit(__doc__)
    folder = HERE / "releases" / sys.argv[1]
    folder.mkdir(parents=True, exist_ok=True)
    for part in sys.argv[2:] or PARTS:
        record = without_known(importlib.import_module(f"{part}_test").observe(), part, folder)
        lines = ",\n".join(f"{json.dumps(key)}: {json.dumps(value)}" for key, value in record.items())
        if record:
            (folder / f"{part}.json").write_text(f"{{\n{lines}\n}}\n")
        print(f"{part}: {len(record)} entries")


if __name__ == "__main__":
    main()
