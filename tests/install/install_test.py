"""Installs what `./dev package` made into bare systems from debootstrap, and this commit with pip.

Needs root and a mirror of Debian. `./dev test install` makes the packages first.
"""

import glob
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "e2e"))
from cli_harness import ROOT, Terminal  # noqa: E402
from support.family_logits import golden_family  # noqa: E402
from support.launcher import Service  # noqa: E402
from support.models import family_folder  # noqa: E402
from support.package_harness import (ANSWER, ENVIRONMENT, SERVE, InstalledServer, PackageTest,  # noqa: E402
                                     bare_system, inside, output_of)
from support.ports import free_port  # noqa: E402
from plain_environment import USERS_ENVIRONMENT  # noqa: E402

USER = "--userspec=61234:61234"  # Like a dynamic user of systemd, it has no entry in /etc/passwd.
FROM_PYTHON = """
import json, urllib.request, kvasir
body = json.dumps({"messages": [{"role": "user", "content": "Hi"}], "temperature": 0}).encode()
with kvasir.serve("/model.gguf", "--threads", 1, "--ctx", 4096) as server:
    for _ in range(1000):
        with urllib.request.urlopen(server.base_url + "/chat/completions", body) as reply:
            print(json.load(reply)["choices"][0]["message"]["content"])
"""


def package(pattern):
    path, = glob.glob(f"{ROOT}/build/packages/{pattern}")
    return path


class BareSystemTest(PackageTest):
    def setUp(self):
        self.root = self.new_folder()
        output_of("cp", "-a", f"{bare_system()}/.", self.root)
        self.write_model(f"{self.root}/model.gguf")

    def run_inside(self, *command):
        return output_of(*inside(self.root), *command, env={**USERS_ENVIRONMENT, **ENVIRONMENT, "TMPDIR": "/tmp"})

    def copy_in(self, pattern):
        return shutil.copy(package(pattern), self.root).removeprefix(self.root)

    def serves(self, program):
        self.serves_and_remembers([*inside(self.root, USER), program, *SERVE, "/model.gguf"], HOME="/tmp")
        self.runs_a_batch([*inside(self.root, USER), program], "/model.gguf", "/tmp", self.root)
        self.serves_a_named_prompt([*inside(self.root, USER), program], "/model.gguf", "/tmp", self.root)
        self.embeds([*inside(self.root, USER), program], "/encoder", self.root)
        self.serves_an_adapter([*inside(self.root, USER), program], "/adapter", self.root)
        self.shows_the_page([*inside(self.root, USER), program, *SERVE, "/model.gguf"])
        # Only a program that has the GPU's kernels looks for the driver.
        self.assertIn("no NVIDIA driver was found", self.run_inside("sh", "-c", '! "$0" serve /model.gguf --port 0 --device gpu 2>&1', program))

    def reads_pdfs_once_it_has_the_converter(self, program):
        place = ([*inside(self.root, USER), program], "/model.gguf", "/tmp", self.root)
        self.names_the_missing_converter(*place)
        self.run_inside("apt-get", "install", "-qy", "--no-install-recommends", "mupdf-tools", "pandoc")
        self.answers_from_a_pdf(*place)

    def test_the_tarball(self):
        self.run_inside("tar", "-xf", self.copy_in("*.tar.gz"), "-C", "/usr/local", "--strip-components=1")
        self.serves("kvasir")

    def test_the_deb(self):
        self.run_inside("dpkg", "-i", self.copy_in("*.deb"))
        self.serves("kvasir")
        self.reads_pdfs_once_it_has_the_converter("kvasir")
        self.has_documents(f"{self.root}/usr")
        self.has_licences_of(f"{self.root}/usr", os.listdir(f"{self.root}/usr/lib/kvasir"))
        page = subprocess.run(["man", "--warnings", "-M", f"{self.root}/usr/share/man", "kvasir"], capture_output=True,
                              text=True, check=True)
        self.assertEqual(page.stderr, "")
        self.assertRegex(page.stdout, r"--max-batch N\s+Maximum sequences .*\(default: 32; up to 256 on a GPU\)")
        folders_of_zsh = output_of("zsh", "-fc", "print -l $fpath").split()
        self.assertTrue(any(os.path.exists(f"{self.root}{folder}/_kvasir") for folder in folders_of_zsh))
        self.run_inside("dpkg", "--purge", "kvasir")
        self.assertEqual(output_of("find", f"{self.root}/usr", "-name", "*kvasir*"), "")

    def start_of(self, unit, options=""):
        """systemd accepts the unit. Its command runs with its variables and folders, but not under systemd."""
        with open(f"{self.root}/usr/lib/systemd/system/{unit}.service", encoding="utf-8") as file:
            text = file.read()
        with tempfile.NamedTemporaryFile("w", suffix=".service") as copy:
            copy.write(text.replace("ExecStart=", f"ExecStart={self.root}/usr/bin/"))
            copy.flush()
            said = output_of("sh", "-c", 'systemd-analyze verify --man=no "$0" 2>&1', copy.name)
            self.assertNotIn(os.path.basename(copy.name), said)
        for name in re.findall(r"^CacheDirectory=(.*)", text, re.M):
            self.run_inside("install", "-d", "-o", "61234", f"/var/cache/{name}")
        words = " ".join(re.findall(r"^Environment=(.*)", text, re.M)).replace("%C", "/var/cache").split()
        command = re.search(r"^ExecStart=(.*)", text, re.M)[1].replace("$OPTIONS", options)
        return [*inside(self.root, USER), "env", *words, *command.split()]

    def test_the_units(self):
        self.run_inside("dpkg", "-i", self.copy_in("*.deb"))
        self.serves_and_remembers(self.start_of("kvasir"), KVASIR_MODEL="/model.gguf", KVASIR_PORT="0", KVASIR_THREADS="1")
        self.assertTrue(os.listdir(f"{self.root}/var/cache/kvasir/kv"))
        for unit, variables in (("kvasir-node", {"KVASIR_LISTEN": f"127.0.0.1:{free_port()}", "KVASIR_MEMORY": "16M"}),
                                ("kvasir-router", {"KVASIR_PORT": "0", "KVASIR_ENGINE": "http://127.0.0.1:1"})):
            with Service(self.start_of(unit), "\n", env={**ENVIRONMENT, **variables}) as service:
                service.terminate()
                self.assertIn("127.0.0.1:", service.output().splitlines()[0])
                self.assertEqual(service.process.wait(60), 0)
        self.assertTrue(os.path.isdir(f"{self.root}/var/cache/kvasir-node/kv"))

    def test_the_unit_of_a_stage_works_for_that_of_a_server(self):
        self.run_inside("dpkg", "-i", self.copy_in("*.deb"))
        family_folder.write_folder(golden_family("llama"), pathlib.Path(self.root, "llama"))
        variables = {**ENVIRONMENT, "KVASIR_MODEL": "/llama", "KVASIR_THREADS": "1"}
        address = f"127.0.0.1:{free_port()}"

        def answer(**more):
            with InstalledServer(self.start_of("kvasir"), {**variables, "KVASIR_PORT": "0", "KVASIR_KV_DISK": "off", **more}) as server:
                return server.complete(list(range(3, family_folder.VOCAB)), max_tokens=8, logprobs=5)["choices"], server.log_text()

        with Service(self.start_of("kvasir-stage", f"--listen {address}"), "waiting for a server", env=variables) as stage:
            staged, log = answer(KVASIR_STAGES=address)
            stage.terminate()
            self.assertEqual(stage.process.wait(60), 0, stage.log_text())
        self.assertIn(f"on stage {address}", log)
        self.assertEqual(staged, answer()[0])

    def test_the_wheel(self):
        self.run_inside("apt-get", "install", "-qy", "--no-install-recommends", "python3-venv")
        self.run_inside("python3", "-m", "venv", "/venv")
        self.run_inside("/venv/bin/pip", "install", "--no-index", self.copy_in("*manylinux*.whl"))
        self.serves("/venv/bin/kvasir")
        self.reads_pdfs_once_it_has_the_converter("/venv/bin/kvasir")
        self.assertEqual(self.run_inside("/venv/bin/python", "-c", FROM_PYTHON).splitlines(), [ANSWER] * 1000)
        prefix, = glob.glob(f"{self.root}/venv/lib/*/site-packages/kvasir")
        # auditwheel puts a checksum into the name of each library.
        self.has_licences_of(prefix, [re.sub(r"-[0-9a-f]{8}\.", ".", name) for name in os.listdir(f"{prefix}.libs")])
        self.has_documents(prefix)

    def test_the_image(self):
        """A bare system stands in for the base image. The tarball stands in for the stage that compiles, and this machine for that of the converters."""
        work = self.new_folder()
        buildah = ["buildah", "--root", f"{work}/store", "--runroot", f"{work}/run", "--storage-driver", "vfs"]
        self.write_papers(self.root)
        base = output_of(*buildah, "from", "scratch").strip()
        output_of(*buildah, "add", base, self.root, "/")
        output_of(*buildah, "commit", base, "bare")
        os.makedirs(f"{work}/stage/image/usr/local")
        output_of("tar", "-xf", package("*.tar.gz"), "-C", f"{work}/stage/image/usr/local", "--strip-components=1")
        output_of(f"{ROOT}/tools/image_converters.sh", f"{work}/converters/image", env=USERS_ENVIRONMENT)
        output_of(*buildah, "build", "--isolation", "chroot", "--pull=false", "--build-arg", "BASE=localhost/bare",
                  "--build-context", f"build={work}/stage", "--build-context", f"converters={work}/converters", "-t", "kvasir", ROOT)
        container = output_of(*buildah, "from", "--pull=false", "kvasir").strip()
        run = [*buildah, "run", "--isolation", "chroot", container]
        self.assertEqual(output_of(*run, "id", "-u"), "10001\n")
        with InstalledServer([*run, "kvasir", *SERVE, "--host", "127.0.0.1", "/model.gguf", "--library", "/papers"], ENVIRONMENT) as server:
            try:
                self.assertTrue(server.chat("Hello")["choices"][0]["message"]["content"])
                self.assertIn("KV is kept in /cache/kvasir/kv", server.output())
                self.quotes_the_pdf(server)
            finally:
                server.terminate()
                server.process.wait(60)


class SourceTest(PackageTest):
    def setUp(self):
        self.folder = self.new_folder()
        output_of(sys.executable, "-m", "venv", self.folder)
        self.install = [f"{self.folder}/bin/pip", "install", f"git+file://{ROOT}"]

    def test_pip_builds_the_last_commit(self):
        output_of(*self.install, env=USERS_ENVIRONMENT)
        self.write_model(f"{self.folder}/model.gguf")
        self.serves_and_remembers([f"{self.folder}/bin/kvasir", *SERVE, f"{self.folder}/model.gguf"], HOME=self.folder)
        self.runs_a_batch([f"{self.folder}/bin/kvasir"], f"{self.folder}/model.gguf", self.folder)
        self.serves_a_named_prompt([f"{self.folder}/bin/kvasir"], f"{self.folder}/model.gguf", self.folder)
        place = ([f"{self.folder}/bin/kvasir"], f"{self.folder}/model.gguf", self.folder)
        self.names_the_missing_converter(*place, PATH=f"{self.folder}/bin")
        self.answers_from_a_pdf(*place)
        self.embeds([f"{self.folder}/bin/kvasir"], f"{self.folder}/encoder")
        self.serves_an_adapter([f"{self.folder}/bin/kvasir"], f"{self.folder}/adapter")
        self.shows_the_page([f"{self.folder}/bin/kvasir", *SERVE, f"{self.folder}/model.gguf"])
        self.has_documents(*glob.glob(f"{self.folder}/lib/*/site-packages/kvasir"))

    def test_pip_names_all_packages_that_are_missing(self):
        done = subprocess.run(self.install, capture_output=True, text=True, check=False,
                              env={**USERS_ENVIRONMENT, "DPKG_ADMINDIR": f"{bare_system()}/var/lib/dpkg"})
        self.assertNotEqual(done.returncode, 0)
        self.assertRegex(done.stderr, r"apt-get install --no-install-recommends g\+\+ .*libabsl-dev .*libboost1\.8\d-dev ")
        for name in ("libpugixml-dev", "libzstd-dev", "libjs-pdf", "libjs-katex", "fonts-katex"):
            self.assertIn(name, done.stderr)


class OptimizationTest(unittest.TestCase):
    def test_packages_are_compiled_with_at_least_o2(self):
        for build in ("package", "wheel"):
            commands = output_of("ninja", "-C", f"{ROOT}/build/{build}", "-t", "commands", "kvasir")
            levels = {re.findall(r" -O\w+", line)[-1] for line in commands.splitlines() if " -c " in line}
            self.assertEqual(levels, {" -O2", " -O3"}, build)


class ZshTest(PackageTest):
    def test_it_completes_commands_options_and_values(self):
        folder = self.new_folder()
        output_of("tar", "-xf", package("*.tar.gz"), "-C", folder, "--strip-components=1")
        with open(f"{folder}/.zshrc", "w", encoding="utf-8") as file:
            file.write(f"fpath+={folder}/share/zsh/site-functions\nautoload compinit\ncompinit -u\nPS1='ready> '\n"
                       'kvasir() { echo "got $*."; }\n')
        terminal = Terminal("-d", env={**ENVIRONMENT, "HOME": folder, "TERM": "vt100"}, program=shutil.which("zsh"))
        self.addCleanup(terminal.close)
        for keys, words in (("ser\t--kv-di\tof\t", "serve --kv-disk off"), ("ben\tplac\t", "bench placement")):
            terminal.read_until("ready> ")
            terminal.type(f"kvasir {keys}\r")
            self.assertIn(f"got {words}.", terminal.read_until(r"got .*\."))


if __name__ == "__main__":
    unittest.main()
