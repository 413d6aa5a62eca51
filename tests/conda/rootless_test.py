"""An ordinary user builds, tests and packages the last commit in a bare system, with conda-forge's compiler.

Debian's build judges the bits, and glibc 2.28's own loader the tarball. Needs root, micromamba and a mirror of Debian.
"""

import glob
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest
import urllib.request

sys.path += [str(pathlib.Path(__file__).resolve().parents[1] / folder) for folder in ("e2e", "compat")]
from cli_harness import BINARY, MODELS, ROOT, SMOLLM2  # noqa: E402
from harness import block_files  # noqa: E402
from support.package_harness import (CONDA_CCACHE, CONDA_CCACHE_VARIABLES, DOWNLOAD_VARIABLES, ENVIRONMENT,  # noqa: E402
                                     SERVE, InstalledServer, PackageTest, bare_system, inside, output_of)

NAME = "user"
HOME = f"/home/{NAME}"  # In the bare system.
CHECKOUT = f"{HOME}/kvasir"
USER = "61234"
TOKENS = list(range(1000, 1200))


class RootlessTest(PackageTest):
    @classmethod
    def setUpClass(cls):
        cls.root = cls.enterClassContext(tempfile.TemporaryDirectory())
        output_of("cp", "-a", f"{bare_system()}/.", cls.root)
        output_of("chroot", cls.root, "/usr/sbin/useradd", "--create-home", "--uid", USER, NAME)
        output_of("cp", "-L", "--parents", "/etc/resolv.conf", "/etc/hosts", "/etc/ssl/certs/ca-certificates.crt", cls.root)
        output_of("git", "clone", "--no-hardlinks", ROOT, cls.root + CHECKOUT)
        os.makedirs(models := f"{cls.root}{HOME}/.cache/kvasir/models")
        for model in glob.glob(f"{MODELS}/*.gguf"):  # Other tests write into the folders beside them.
            shutil.copy(model, models)
        os.makedirs(CONDA_CCACHE, exist_ok=True)
        shutil.copytree(CONDA_CCACHE, f"{cls.root}{HOME}/ccache")
        cls.addClassCleanup(shutil.copytree, f"{cls.root}{HOME}/ccache", CONDA_CCACHE, dirs_exist_ok=True)
        output_of("chown", "-R", f"{USER}:{USER}", cls.root + HOME)
        cls.environment = {**DOWNLOAD_VARIABLES, **ENVIRONMENT, "HOME": HOME, "LANG": "C.UTF-8", "CCACHE_DIR": f"{HOME}/ccache",
                           **CONDA_CCACHE_VARIABLES}
        cls.dev = [*inside(cls.root, f"--userspec={USER}:{USER}"), f"{CHECKOUT}/dev"]
        cls.without_installer = subprocess.run([*cls.dev, "run"], env=cls.environment, capture_output=True, text=True, check=False)
        shutil.copy(shutil.which("micromamba"), f"{cls.root}/usr/local/bin")
        cls.answer = output_of(*cls.dev, "run", "What is the capital of France?", "--temp", 0, env=cls.environment)
        output_of(*cls.dev, "package", env=cls.environment)

        # A second system has nothing but the glibc of RHEL 8, and the tarball.
        cls.old = cls.enterClassContext(tempfile.TemporaryDirectory())
        sysroot, = glob.glob(f"{cls.root}{CHECKOUT}/build/conda/environment/*-linux-gnu/sysroot")
        shutil.copytree(f"{sysroot}/lib64", f"{cls.old}/lib64")
        os.symlink("lib64", f"{cls.old}/lib")
        output_of("tar", "-xf", cls.package("*.tar.gz"), "-C", cls.old, "--one-top-level=kvasir", "--strip-components=1")
        cls.unpacked = [*inside(cls.old), "/kvasir/bin/kvasir"]

    @classmethod
    def package(cls, pattern):
        path, = glob.glob(f"{cls.root}{CHECKOUT}/build/packages/{pattern}")
        return path

    def test_without_an_installer_it_says_how_to_get_one(self):
        self.assertEqual(self.without_installer.returncode, 1)
        self.assertRegex(self.without_installer.stderr, r"(?s)only root can run: apt-get .*needs micromamba, mamba or conda.*https://")

    def test_it_answers_in_a_system_without_a_compiler(self):
        self.assertIn("Paris", self.answer)
        self.assertEqual(glob.glob(f"{self.root}/usr/bin/*g++*") + glob.glob(f"{self.root}/usr/include/*"), [])

    def test_the_short_tests_pass_and_name_what_they_lack(self):
        said = output_of(*self.dev, "test", env=self.environment)
        self.assertRegex(said, r"\n\d{4} passed, 0 failed\n$")
        self.assertRegex(said, r"skipped \d+: ss is not installed")
        self.assertRegex(output_of(*self.dev, "test", "e2e/postgres", env=self.environment), r"skipped \d+: postgres is not installed")

    def test_the_page_knows_which_libraries_it_lacks(self):
        with InstalledServer([*self.dev, *SERVE], self.environment) as server:
            with urllib.request.urlopen(f"http://127.0.0.1:{server.port}/page/libraries.js") as reply:
                self.assertIn("missingLibraries = 'marked Prism pdf.js'", reply.read().decode())
            self.assertEqual(server.request("GET", "/page/katex.js")[0], 200)

    def test_the_tarball_serves_under_the_old_loader(self):
        self.assertIn("version 2.28", output_of(*inside(self.old), "/lib64/libc.so.6"))
        self.write_model(f"{self.old}/model.gguf")
        self.serves_and_remembers([*self.unpacked, *SERVE, "/model.gguf"], HOME="/other")
        self.serves_an_adapter(self.unpacked, "/adapter", self.old)
        self.assertRegex(output_of("readelf", "-d", f"{self.old}/kvasir/bin/kvasir"), r"rpath: \[\$ORIGIN/\.\./lib/kvasir\]")
        for path in glob.glob(f"{self.old}/kvasir/lib/kvasir/*") + [f"{self.old}/kvasir/bin/kvasir"]:
            self.assertFalse(f"{CHECKOUT}/build/conda".encode() in pathlib.Path(path).read_bytes(), path)
        for name in ("libcurl", "libstdcxx", "openssl", "nlohmann_json", "katex", "LIBRARIES", "PROGRAM"):
            self.assertGreater(os.path.getsize(f"{self.old}/kvasir/share/doc/kvasir/licenses/{name}.txt"), 500, name)

    def test_root_owns_what_it_unpacks_from_a_users_tarball(self):
        self.assertEqual(output_of("find", f"{self.old}/kvasir", "!", "-uid", 0, "-o", "!", "-gid", 0), "")

    def test_the_deb_and_the_wheel_run_under_the_old_loader(self):
        self.assertEqual(output_of("dpkg-deb", "--field", self.package("*.deb"), "Depends"), "libc6 (>= 2.28)\n")
        output_of("dpkg-deb", "--extract", self.package("*.deb"), f"{self.old}/deb")
        shutil.unpack_archive(self.package("*manylinux_2_28*.whl"), f"{self.old}/wheel", "zip")
        os.chmod(f"{self.old}/wheel/kvasir/bin/kvasir", 0o755)
        for program in ("/deb/usr/bin/kvasir", "/wheel/kvasir/bin/kvasir"):
            self.assertEqual(output_of(*inside(self.old), program, "--version"), output_of(BINARY, "--version"))

    def test_logits_and_blocks_equal_those_of_the_debian_build(self):
        def observe(program, root):
            model = shutil.copy(SMOLLM2, self.old).removeprefix(root)
            disk = tempfile.mkdtemp(dir=self.old)
            environment = {**ENVIRONMENT, "HOME": disk.removeprefix(root)}
            logits = output_of(*program, "logits", model, "--tokens", ",".join(map(str, TOKENS)), "--positions", "all",
                               "--top", 20, env=environment)
            with InstalledServer([*program, *SERVE, model, "--kv-disk", f"{environment['HOME']}/kv"], environment) as server:
                reply = server.complete(TOKENS, max_tokens=8, temperature=1, seed=1, logprobs=3)
                server.terminate()
                server.process.wait(60)
            return json.loads(logits)["positions"], reply["choices"], block_files(f"{disk}/kv")

        debian, conda = observe([BINARY], ""), observe(self.unpacked, self.old)
        self.assertEqual(debian[:2], conda[:2])
        self.assertGreater(len(debian[2]), 2)
        self.assertEqual(debian[2].keys(), conda[2].keys())
        self.assertTrue(debian[2] == conda[2])


if __name__ == "__main__":
    unittest.main()
