"""The README's commands work in systems that people have lived in, and remove nothing.

Each case builds the last commit in a throwaway root folder. Needs root, micromamba and a mirror of Debian.
"""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
from cli_harness import ROOT
from support.package_harness import CONDA_CCACHE, CONDA_CCACHE_VARIABLES, DOWNLOAD_VARIABLES, ENVIRONMENT, bare_system, inside, output_of
from plain_environment import USERS_ENVIRONMENT

CONDA = "/opt/conda"
FAULTY_RELEASE = "ad17d4e7"  # 0.10.0 fails in two of these systems. What it leaves behind must not stop the last commit.


class FirstCommandTest(unittest.TestCase):
    def make_system(self, suite):
        self.root = self.enterContext(tempfile.TemporaryDirectory())
        self.environment = {**DOWNLOAD_VARIABLES, **ENVIRONMENT, "HOME": "/root", "LANG": "C.UTF-8", "DEBIAN_FRONTEND": "noninteractive"}
        output_of("cp", "-a", f"{bare_system(suite)}/.", self.root)
        output_of("cp", "-rL", "--parents", "/etc/resolv.conf", "/etc/hosts", "/usr/local/share/ca-certificates", self.root)
        mirror_settings = output_of("apt-config", "dump", "--no-empty", "Acquire::http", "Acquire::Check-Valid-Until")
        pathlib.Path(self.root, "etc/apt/apt.conf.d/host").write_text(mirror_settings)
        output_of("git", "clone", "--no-hardlinks", "--config", "core.autocrlf=true", ROOT, f"{self.root}/kvasir")
        self.call("apt-get", "update")
        self.install("ca-certificates", "git")

    def call(self, *command):
        return output_of(*inside(self.root), *command, env=self.environment)

    def failure_of(self, *command):
        done = subprocess.run([*inside(self.root), *command], env=self.environment, capture_output=True, text=True, check=False)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        return done.stdout + done.stderr

    def check_out(self, commit):
        self.call("git", "-C", "/kvasir", "checkout", commit)

    def install(self, *packages):
        self.call("apt-get", "install", "-y", "--no-install-recommends", *packages)

    def installed(self):
        return {line for line in self.call("dpkg-query", "-W", "-f", "${db:Status-Status} ${Package}\n").splitlines() if line.startswith("installed")}

    def test_debian_12_with_its_default_boost_the_other_curl_and_condas_base(self):
        self.make_system("bookworm")
        self.install("libboost-dev", "libcurl4-gnutls-dev")
        before = self.installed()
        self.call("/kvasir/dev", "install", "build", "test")  # This needs no conda.
        output_of("micromamba", "create", "--yes", "--prefix", self.root + CONDA, "--relocate-prefix", CONDA, "--channel", "conda-forge",
                  "conda", "mamba", env=USERS_ENVIRONMENT)
        self.environment |= {"PATH": f"{CONDA}/bin:{ENVIRONMENT['PATH']}", "CONDA_PREFIX": CONDA}
        # The build folder has already taken conda's libraries.
        subprocess.run([*inside(self.root), "cmake", "-S", "/kvasir", "--preset", "release"], capture_output=True, check=False,
                       env=self.environment | {"CMAKE_PREFIX_PATH": CONDA})
        self.assertIn(f"fmt_DIR:PATH={CONDA}", pathlib.Path(self.root, "kvasir/build/release/CMakeCache.txt").read_text())
        self.assertIn("times as fast", self.call("/kvasir/dev", "run"))
        self.assertNotIn(CONDA, self.call("ldd", "/kvasir/build/release/kvasir"))
        self.assertRegex(self.call("/kvasir/dev", "test"), r"\n\d{4} passed, 0 failed\n$")
        self.assertLessEqual(before, self.installed())
        self.assertFalse(os.path.exists(f"{self.root}/kvasir/build/conda"))

    def test_an_older_system_that_has_every_package_by_name(self):
        """Debian 11 stands in for Ubuntu 22.04. It lacks only CLI11, and that alone would already lead to conda-forge."""
        self.make_system("bullseye")
        if os.path.isdir(CONDA_CCACHE):  # This only saves time.
            shutil.copytree(CONDA_CCACHE, f"{self.root}/root/.cache/ccache")
        self.environment |= CONDA_CCACHE_VARIABLES
        output_of("apt-get", "download", "libcli11-dev", cwd=f"{self.root}/tmp")
        self.call("sh", "-c", "dpkg --install /tmp/libcli11-dev_*.deb")
        before = self.installed()
        self.assertRegex(self.failure_of("/kvasir/dev", "run"), r"(?s)too old for Kvasir: .*needs micromamba, mamba or conda")
        self.assertEqual(self.installed(), before)
        self.assertFalse(os.path.exists(f"{self.root}/kvasir/build"))

        shutil.copy(shutil.which("micromamba"), f"{self.root}/usr/local/bin")
        self.check_out(FAULTY_RELEASE)
        self.assertRegex(self.failure_of("/kvasir/dev", "run"), r"(?s)installing .*libboost-dev.*CMake Error")
        self.check_out("-")
        before = self.installed()
        self.environment["HOSTTYPE"] = f"{os.uname().machine}-linux"  # As tcsh sets it.
        self.assertIn("times as fast", self.call("/kvasir/dev", "run"))
        self.assertEqual(self.installed(), before)

    def test_debian_12_with_a_newer_fmt_in_usr_local(self):
        self.make_system("bookworm")
        output_of("micromamba", "create", "--yes", "--prefix", f"{self.root}/tmp/fmt", "--relocate-prefix", "/usr/local",
                  "--channel", "conda-forge", "--no-deps", "fmt=11.0", env=USERS_ENVIRONMENT)
        self.call("sh", "-c", "cp -a /tmp/fmt/include /tmp/fmt/lib /usr/local && ldconfig")
        self.check_out(FAULTY_RELEASE)
        # The smallest program shows the fault that `./dev run` meets only after compiling everything.
        self.assertIn("undefined symbol: fmt::v11::", self.failure_of("/kvasir/dev", "build", "release", "base_test"))
        self.check_out("-")
        self.assertIn("times as fast", self.call("/kvasir/dev", "run"))
        self.assertFalse(os.path.exists(f"{self.root}/kvasir/build/conda"))

    def test_debian_testing(self):
        self.make_system("testing")
        self.assertIn("times as fast", self.call("/kvasir/dev", "run"))


if __name__ == "__main__":
    unittest.main()
