"""A copy of ./dev beside imitations of apt and dpkg, which write each change of the system to the file `changes`."""

import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[3]


def copy_of_dev(test, mocks):
    """Returns a folder with ./dev and its tools. `mocks` has shell scripts by path; those in bin/ hide the system's programs."""
    root = pathlib.Path(test.enterContext(tempfile.TemporaryDirectory()))
    (root / "tools").mkdir()
    (root / "changes").touch()
    for name in ("dev", "tools/packages.sh", "tools/debian_packages.txt", "tools/conda.sh", "tools/conda_environment.yml"):
        shutil.copy(ROOT / name, root / name)
    for name, text in mocks.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(f"#!/bin/sh\n{text}\n")
        (root / name).chmod(0o755)
    return root


def run_dev(root, *arguments, **variables):
    """Returns the exit code, the changes to the system, and the messages."""
    done = subprocess.run([root / "dev", *arguments], cwd=root, capture_output=True, text=True, check=False,
                          env={"PATH": f"{root}/bin:{os.environ['PATH']}", **variables})
    return done.returncode, (root / "changes").read_text().splitlines(), done.stderr


class ConflictingSystem(unittest.TestCase):
    """A system where `boost` and `curl` conflict with installed packages."""

    MOCKS = {
        "bin/apt-get": """
            case "$*" in *update) touch updated; exit ;; *download*) touch a.deb; exit ;; *unknown*) exit 100 ;; esac
            case "$*" in *boost*) removed="cgal old-boost:i386" ;; esac
            case "$*" in *curl*) removed="$removed hts" ;; esac
            case "$*" in *stale*) [ -e updated ] || removed=hts ;; esac
            case "$*" in *" -y "*sudden*) removed=hts ;; esac
            case "$*" in *--no-remove*) [ -z "$removed" ] || exit 100 ;; esac
            case "$*" in
              *" -s "*) for name in $removed; do echo "Remv $name [1.0] [other:amd64 ]"; done; echo "Inst new (1.0)" ;;
              *) echo "apt removed [$removed]" >>changes ;;
            esac""",
        "bin/apt-cache": "true",
        "bin/dpkg-query": "echo installed present 1.74",
        "bin/dpkg-deb": "echo unpacked >>../../changes",
        "bin/sudo": '[ "$1" = -n ] || exec "$@"',
        "tools/conda.sh": "echo conda >>changes"}

    def install(self, group, packages, **variables):
        """Returns the exit code and the changes to the system, and keeps the messages in self.said."""
        root = copy_of_dev(self, self.MOCKS)
        (root / "tools/debian_packages.txt").write_text("".join(f"{group} {name}\n" for name in packages.split()))
        code, changes, self.said = run_dev(root, "install", group, **variables)
        return code, changes
