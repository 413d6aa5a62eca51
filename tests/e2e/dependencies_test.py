"""./dev chooses between apt and conda-forge before it changes anything, and the build takes headers and libraries from one place.

apt is imitated, with the versions of package_versions.txt. tests/lived_in runs the same commands in real systems.
"""

import json
import os
import pathlib
import shlex
import shutil
import subprocess
import tempfile
import unittest

from support.mock_apt import ROOT, copy_of_dev, run_dev


def recorded_versions():
    """By system, and then by package."""
    lines = (ROOT / "tests/e2e/package_versions.txt").read_text().splitlines()
    (_, *systems), *rows = (line.split() for line in lines if not line.startswith("#"))
    return {system: {row[0]: row[column] for row in rows if row[column] != "-"} for column, system in enumerate(systems, 1)}


VERSIONS = recorded_versions()
DEBIAN_12 = VERSIONS["debian12"]
# Like Ubuntu 22.04, this has every name that ./dev asks for. Plain Debian 11 lacks one, which would hide a wrong decision.
OLDER = VERSIONS["debian11"] | {"libcli11-dev": DEBIAN_12["libcli11-dev"]}
# The files `installed`, `lists` and `archive` each have a package and its version on a line. `apt-get update` fetches the archive.
MOCKS = {
    "bin/dpkg-query": 'sed "s/^/installed /" installed',
    "bin/apt-cache": """awk '{ v[$1] = $2 } END { for (p in v) print p ":\\n  Candidate: " v[p] }' installed lists""",
    "bin/apt-get": """
        case "$*" in *update) cp archive lists; echo update >>changes; exit ;; esac
        names=$(echo "$*" | sed 's/.* --no-[a-z-]* //')
        for name in $names; do grep -q "^$name " lists || exit 100; done
        case "$*" in *" -s "*) ;; *) echo "install $names" >>changes ;; esac""",
    "bin/sudo": '[ "$1" = -n ] || exec "$@"',
    "bin/uname": "echo x86_64",
    "bin/micromamba": 'case "$1" in env) echo conda >>changes ;; esac'}
TOOLS = ("awk", "bash", "cat", "cp", "cut", "dirname", "env", "flock", "grep", "mkdir", "readlink", "rm", "sed")


class DecisionTest(unittest.TestCase):
    def install(self, archive, installed=(), has_lists=True, mocks=MOCKS, **variables):
        """Installs what a first `./dev run` needs. Returns the exit code and the changes, and keeps the messages in self.said."""
        self.root = copy_of_dev(self, mocks)
        for name in TOOLS:  # No compiler or installer of this machine takes part.
            (self.root / "bin" / name).symlink_to(shutil.which(name))
        tables = {"archive": archive, "lists": archive if has_lists else {},
                  "installed": {"libc6": archive["libc6"], **dict(installed)}}
        for name, table in tables.items():
            (self.root / name).write_text("".join(f"{package} {version}\n" for package, version in table.items()))
        code, changes, self.said = run_dev(self.root, "install", "build", "models", "test", PATH=f"{self.root}/bin", **variables)
        return code, changes

    def takes_apt(self, *arguments, **options):
        """Returns the packages that were installed."""
        code, changes = self.install(*arguments, **options)
        self.assertEqual(code, 0, self.said)
        self.assertRegex("\n".join(changes), r"\A(update\n)?install [^\n]+\Z", self.said)
        return changes[-1].split()[1:]

    def test_current_systems_take_their_own_packages(self):
        for system, boost in (("debian12", "libboost1.81-dev"), ("debian13", "libboost1.83-dev"), ("testing", "libboost-dev")):
            for has_lists in (True, False):
                with self.subTest(system=system, has_lists=has_lists):
                    packages = self.takes_apt(VERSIONS[system], has_lists=has_lists)
                    self.assertEqual([name for name in packages if "boost" in name], [boost])
                    self.assertIn("g++", packages)

    def test_an_older_system_takes_conda_forge_and_leaves_apt_alone(self):
        for has_lists in (True, False):
            self.assertEqual(self.install(OLDER, has_lists=has_lists), (0, ["conda"]))
            self.assertIn("too old for Kvasir: libc6 2.31 (needs 2.36)", self.said)

    def test_so_does_one_where_all_those_packages_are_installed(self):
        self.assertEqual(self.install(OLDER, installed=OLDER), (0, ["conda"]))
        self.assertRegex(self.said, r"g\+\+ 10.2.1 \(needs 12\), cmake 3.18.4 \(needs 3.25\), and \d+ more")

    def test_without_an_installer_it_changes_nothing_and_says_what_to_install(self):
        mocks = {name: text for name, text in MOCKS.items() if name != "bin/micromamba"}
        for has_lists in (True, False):
            self.assertEqual(self.install(OLDER, has_lists=has_lists, mocks=mocks), (1, []))
            self.assertRegex(self.said, r"(?s)too old.*needs micromamba, mamba or conda.*https://")
            self.assertFalse((self.root / "build").exists())

    def test_one_old_package_is_enough(self):
        for package in ("g++", "cmake", "python3", "libabsl-dev", "libfmt-dev", "libgrpc++-dev", "libprotobuf-dev", "libssl-dev"):
            with self.subTest(package=package):
                self.assertEqual(self.install(DEBIAN_12 | {package: OLDER[package]}), (0, ["conda"]))
                self.assertIn(f"too old for Kvasir: {package} ", self.said)

    def test_so_is_an_old_boost_under_its_plain_name(self):
        archive = {name: version for name, version in DEBIAN_12.items() if name != "libboost1.81-dev"}
        for installed in ({}, {"libboost-dev": archive["libboost-dev"]}):
            self.assertEqual(self.install(archive, installed), (0, ["update", "conda"]))

    def test_every_library_names_its_oldest_version(self):
        for line in (ROOT / "tools/debian_packages.txt").read_text().splitlines():
            if line.startswith(("library ", "page ")):
                for alternative in line.split()[1].split("|"):
                    self.assertRegex(alternative, r"\(>=[\d.]+\)$|^libboost1\.\d+-dev$")

    def test_an_old_installed_package_is_upgraded_where_apt_has_a_newer_one(self):
        self.assertIn("cmake", self.takes_apt(DEBIAN_12, {"cmake": OLDER["cmake"]}))

    def test_an_old_installed_boost_does_not_decide_before_the_lists_are_fetched(self):
        self.assertIn("libboost1.81-dev", self.takes_apt(DEBIAN_12, {"libboost-dev": DEBIAN_12["libboost-dev"]}, has_lists=False))

    def test_an_old_program_that_hides_the_systems_counts_too(self):
        for program, old, new in (("g++", "11.4.0", "14.2.0"), ("cmake", "cmake version 3.9.6\n\nCMake suite", "cmake version 4.0.0-rc1")):
            self.assertEqual(self.install(DEBIAN_12, mocks=MOCKS | {f"bin/{program}": f"echo '{old}'"}), (0, ["conda"]))
            self.assertIn(f"too old for Kvasir: {self.root}/bin/{program} ", self.said)
            self.takes_apt(DEBIAN_12, mocks=MOCKS | {f"bin/{program}": f"echo '{new}'"})

    def test_the_processor_is_not_taken_from_the_shells_variable(self):
        for machine, sysroot in (("x86_64", "sysroot_linux-64="), ("aarch64", "sysroot_linux-aarch64=")):
            self.install(OLDER, mocks=MOCKS | {"bin/uname": f"echo {machine}"}, HOSTTYPE=f"{machine}-linux")  # As tcsh sets it.
            self.assertIn(f"- {sysroot}", (self.root / "build/conda/environment.yml").read_text())


PROJECT = f"""
cmake_minimum_required(VERSION 3.25)
project(small CXX)
include("{ROOT}/cmake/KvasirSearchPaths.cmake")
find_package(fmt REQUIRED)
find_package(PkgConfig REQUIRED)
pkg_check_modules(FMT REQUIRED fmt)
file(WRITE build/pkg_config_prefix ${{FMT_PREFIX}})
add_executable(small small.cc)
target_link_libraries(small PRIVATE fmt::fmt)
include("{ROOT}/cmake/KvasirLocalHeaders.cmake")
"""
SOURCE = '#include <fmt/core.h>\n#include <cstdio>\nint main() { std::printf("%d", FMT_VERSION); }\n'
LOCAL_FMT = {"include/fmt/core.h": "#define FMT_VERSION 7\n",
             "lib/cmake/fmt/fmt-config.cmake": "add_library(fmt::fmt INTERFACE IMPORTED)\n",
             "lib/pkgconfig/fmt.pc": "prefix=/usr/local\nName: fmt\nDescription: another fmt\nVersion: 7\n"}


@unittest.skipUnless(os.path.exists("/usr/include/fmt/core.h") and os.path.exists("/usr/bin/cmake"), "needs Debian's fmt and CMake")
class LocalLibraryTest(unittest.TestCase):
    """A small project with Kvasir's search rules, beside a private /usr/local that has another fmt."""

    def setUp(self):
        if subprocess.run(["unshare", "--map-root-user", "--mount", "true"], capture_output=True, check=False).returncode:
            self.skipTest("needs user namespaces")
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(suffix=" with a space")))
        (self.folder / "CMakeLists.txt").write_text(PROJECT)
        (self.folder / "small.cc").write_text(SOURCE)
        (self.folder / "local/include").mkdir(parents=True)

    def install_local_fmt(self):
        for name, text in LOCAL_FMT.items():
            (self.folder / "local" / name).parent.mkdir(parents=True)
            (self.folder / "local" / name).write_text(text)

    def run_inside(self, script):
        done = subprocess.run(["unshare", "--map-root-user", "--mount", "sh", "-ec", f"mount --bind local /usr/local; {script}"],
                              cwd=self.folder, env={"PATH": "/usr/bin:/bin"}, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def built_version(self):
        return int(self.run_inside("ninja -C build >&2; build/small"))

    def test_a_library_that_arrives_later_does_not_hide_debians_headers(self):
        self.run_inside("cmake -G Ninja -B build")
        debians = self.built_version()
        self.install_local_fmt()
        (self.folder / "build/CMakeFiles/small.dir/small.cc.o").unlink()
        self.assertEqual(self.built_version(), debians)
        self.assertNotEqual(debians, 7)

    @unittest.skipUnless(os.path.exists("/usr/include/grpcpp"), "needs Debian's libraries")
    def test_every_compile_command_of_kvasir_gets_debians_headers(self):
        for library in ("google", "grpcpp"):
            (self.folder / "local/include" / library).mkdir()
        self.run_inside(f"cmake -G Ninja -S {shlex.quote(str(ROOT))} -B build")
        commands = json.loads((self.folder / "build/compile_commands.json").read_text())
        self.assertTrue(any("kvasir_protocols" in entry["file"] for entry in commands))
        self.assertEqual([entry["file"] for entry in commands if "/system_headers/common" not in entry["command"]], [])

    def test_pkg_config_takes_debians_library_too(self):
        self.install_local_fmt()
        self.run_inside("PKG_CONFIG_PATH=/usr/local/lib/pkgconfig cmake -G Ninja -B build")
        self.assertEqual((self.folder / "build/pkg_config_prefix").read_text(), "/usr")

    def test_a_user_who_chooses_the_local_library_gets_its_headers(self):
        self.install_local_fmt()
        for option in ("-DCMAKE_PREFIX_PATH=/usr/local", "-Dfmt_DIR=/usr/local/lib/cmake/fmt"):
            self.run_inside(f"cmake --fresh -G Ninja -B build {option}")
            self.assertEqual(self.built_version(), 7, option)


if __name__ == "__main__":
    unittest.main()
