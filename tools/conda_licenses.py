#!/usr/bin/env python3
"""Copies the licences of conda-forge's packages that are contained in Kvasir. cmake/InstallSteps.cmake calls it.

    tools/conda_licenses.py ENVIRONMENT FOLDER [LIBRARY...]

It writes LIBRARIES.txt for the packages that own these shared libraries. Without any, it writes PROGRAM.txt for the
libraries of tools/conda_environment.yml, whose headers and scripts become part of the program.
"""

import json
import re
import sys
from pathlib import Path
from typing import Any

Package = dict[str, Any]  # A record in the environment's folder conda-meta.


def listed_libraries(packages: list[Package]) -> list[Package]:
    text = Path(__file__).with_name("conda_environment.yml").read_text(encoding="utf-8")
    names = re.findall(r"- ([\w-]+)", text.partition("# Libraries")[2].partition("\n\n")[0])
    return [package for package in packages if package["name"] in names]


def owners_of(libraries: list[str], environment: Path, packages: list[Package]) -> list[Package]:
    owner_of = {environment / name: package for package in packages for name in package["files"]}
    owners = {}
    for library in libraries:
        if not (owner := owner_of.get(Path(library).resolve())):
            sys.exit(f"{library} belongs to no package of {environment}, so its licence is unknown.")
        owners[owner["name"]] = owner
    return list(owners.values())


def license_of(package: Package, environment: Path) -> str:
    unpacked = Path(package["extracted_package_dir"])
    if not unpacked.is_dir():
        sys.exit(f"{unpacked} had the licence of {package['name']}, but is gone. Install the environment again.")
    files = sorted(unpacked.glob("info/licenses/**/*"))
    files += [environment / name for name in package["files"] if name.startswith("share/licenses/")]
    texts = [path.read_text(encoding="utf-8", errors="replace") for path in files if path.is_file()]
    return "\n\n".join([f"Licence: {package['license']}", *texts])


def main(environment: Path, folder: Path, libraries: list[str]) -> None:
    packages = [json.loads(path.read_bytes()) for path in sorted(environment.glob("conda-meta/*.json"))]
    contained = owners_of(libraries, environment, packages) if libraries else listed_libraries(packages)
    texts = {package["name"]: license_of(package, environment) for package in contained}
    texts["LIBRARIES" if libraries else "PROGRAM"] = "\n".join([
        "These packages of conda-forge are contained in Kvasir.",
        "PACKAGE.txt has the licence of each. The recipe inside a package says where its source is.\n",
        "PACKAGE\tVERSION\tBUILD",
        *(f"{package['name']}\t{package['version']}\t{package['build']}" for package in contained), ""])
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in texts.items():
        (folder / f"{name}.txt").write_text(text, encoding="utf-8")
        (folder / f"{name}.txt").chmod(0o644)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]), sys.argv[3:])
