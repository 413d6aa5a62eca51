#!/usr/bin/env python3
"""Installs the tarball, the .deb and the wheel into temporary folders, and lets each answer a question. `./dev release` calls it.

usage: try_packages.py FOLDER VERSION MODEL
"""

import os
import pathlib
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parent.parent
QUESTION, ANSWER = "What is the capital of France?", "Paris"
# The checkout's compiler and libraries must not help a package. Downloads still need the user's proxy and mirror.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("KVASIR_", "LD_", "XDG_"))}
ENVIRONMENT["PATH"] = "/usr/bin:/usr/sbin:/bin:/sbin"


def output_of(*command: object, **variables: str) -> str:
    done = subprocess.run(list(map(str, command)), env=ENVIRONMENT | variables, cwd="/", stdin=subprocess.DEVNULL,
                          capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}{command[0]} ended with {done.returncode}")
    return done.stdout


def install_tarball(package: pathlib.Path, folder: pathlib.Path) -> pathlib.Path:
    output_of("tar", "-xf", package, "-C", folder, "--strip-components=1")
    return folder / "bin/kvasir"


def install_deb(package: pathlib.Path, folder: pathlib.Path) -> pathlib.Path:
    """Uses a database of its own, so that the system stays as it is. libc6, the only dependency, is not in there."""
    database = folder / "var/lib/dpkg"
    (database / "updates").mkdir(parents=True)
    (database / "status").touch()
    output_of("dpkg", f"--root={folder}", "--log=/dev/null", "--force-not-root", "--ignore-depends=libc6", "--install", package)
    return folder / "usr/bin/kvasir"


def install_wheel(package: pathlib.Path, folder: pathlib.Path) -> pathlib.Path:
    output_of(sys.executable, "-m", "venv", folder)
    output_of(folder / "bin/pip", "install", "--no-index", package)
    return folder / "bin/kvasir"


def check_program(folder: pathlib.Path) -> None:
    """Finds two faults with which a package would still answer here."""
    [path] = (path for path in folder.rglob("bin/kvasir") if path.read_bytes().startswith(b"\x7fELF"))  # pip adds a script.
    if f"{ROOT}/" in (libraries := output_of("ldd", path)):
        sys.exit(f"{libraries}{path} loads a library from the checkout")
    if b"missingLibraries = '';" not in path.read_bytes():
        sys.exit(f"the chat page of {path} lacks a script; delete build/package, and try again")


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    packages, version, model = pathlib.Path(sys.argv[1]).resolve(), sys.argv[2], sys.argv[3]
    for pattern, install in (("*.tar.gz", install_tarball), ("*.deb", install_deb), ("*.whl", install_wheel)):
        [package] = packages.glob(pattern)
        with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryDirectory() as home:
            program = install(package, pathlib.Path(folder))
            check_program(pathlib.Path(folder))
            if version not in (said := output_of(program, "--version")).split():
                sys.exit(f"{package.name} says {said.strip()!r}, but the version must be {version}")
            # With an empty home, each package also downloads the model, which tries its TLS.
            answer = output_of(program, "run", model, "-p", QUESTION, "-n", 16, HOME=home).strip()
        if ANSWER not in answer:
            sys.exit(f"{package.name} answers {QUESTION!r} with {answer!r}")
        print(f"{package.name}: {answer}", flush=True)


if __name__ == "__main__":
    main()
