"""What the tests of packages share: a folder that serves as the root of a system, and a server inside it."""

import contextlib
import glob
import json
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest
import urllib.request

from cli_harness import ROOT, wait_until
from server_harness import HttpService
from support.launcher import READY
from support.library_case import states
from support.models import adapter_folder, encoder_cases, family_folder
from support.page import pdf_of
import scripted_model
from plain_environment import USERS_ENVIRONMENT

ANSWER = "Good morning to you."
SERVE = ["serve", "--port", "0", "--threads", "1", "--ctx", "4096"]
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin"}
DOWNLOAD_VARIABLES = {name: value for name, value in USERS_ENVIRONMENT.items()
                      if re.fullmatch(r"(?i)\w+_proxy|PIP_\w+|HF_\w+|SSL_CERT_\w+|\w+_CA_BUNDLE", name)}
# What builds with conda-forge's compiler leave for the next. Each installation of that compiler has new times.
CONDA_CCACHE = os.path.expanduser("~/.cache/kvasir/conda-ccache")
CONDA_CCACHE_VARIABLES = {"CCACHE_COMPILERCHECK": "%compiler% -dumpversion"}


def output_of(*command, **options):
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False,
                          **options)
    if done.returncode:
        raise AssertionError(f"{command} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def bare_system(suite="bookworm"):
    """The smallest Debian, which is made once."""
    folder = os.path.expanduser(f"~/.cache/kvasir/{suite}")
    if not os.path.exists(folder):
        shutil.rmtree(folder + ".part", ignore_errors=True)
        output_of("debootstrap", "--variant=minbase", suite, folder + ".part", env=USERS_ENVIRONMENT)
        os.rename(folder + ".part", folder)
    return folder


def inside(root, *chroot_options):
    """The words that run a command in this root. Its mounts end with the command."""
    for folder in ("proc", "dev"):
        os.makedirs(os.path.join(root, folder), exist_ok=True)
    folders = ["proc", "dev"] + ["sys"] * os.path.isdir(f"{root}/sys")  # UCX finds its devices there.
    script = " && ".join([*(f'mount --rbind /{folder} "$0/{folder}"' for folder in folders), 'exec chroot "$@"'])
    return ["unshare", "--mount", *(["--map-root-user"] if os.getuid() else []), "sh", "-c", script, root,
            *chroot_options, root]


class InstalledServer(HttpService):
    def __init__(self, command, environment):
        super().__init__(command, READY, cwd="/", env=environment)


class PackageTest(unittest.TestCase):
    def new_folder(self):
        folder = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, folder)
        os.chmod(folder, 0o755)
        return folder

    def write_model(self, path):
        scripted_model.write(path, {"": ANSWER})

    def serves_and_remembers(self, command, **variables):
        """The command starts a server of write_model's model, which still has a prompt's KV after a restart."""
        def ask():
            with InstalledServer(command, {**ENVIRONMENT, **variables}) as server:
                try:
                    reply = server.chat("Please remember this. " * 100)
                finally:
                    server.terminate()
                    self.assertEqual(server.process.wait(60), 0, server.log_text())
            self.assertEqual(reply["choices"][0]["message"]["content"], ANSWER)
            return reply["usage"]["prompt_tokens_details"]["cached_tokens"]

        self.assertEqual(ask(), 0)
        # On a busy machine, a server may rightly prefer computing to waiting for the disk.
        wait_until(lambda: ask() > 1000, "a restart that finds the KV on the disk")

    def runs_a_batch(self, program, model, folder, root=""):
        """`program` runs in `root`, and sends a file in `folder` there to its own server of write_model's model."""
        names = [f"row-{i}" for i in range(20)]
        pathlib.Path(root + folder, "in.jsonl").write_text("".join(
            json.dumps({"custom_id": name, "method": "POST", "url": "/v1/chat/completions",
                        "body": {"messages": [{"role": "user", "content": name}], "temperature": 0}}) + "\n" for name in names))
        with InstalledServer([*program, *SERVE, model], {**ENVIRONMENT, "HOME": folder}) as server:
            output_of(*program, "batch", "-i", f"{folder}/in.jsonl", "-o", f"{folder}/out.jsonl",
                      "--url", f"http://127.0.0.1:{server.port}", env=ENVIRONMENT)
        rows = map(json.loads, pathlib.Path(root + folder, "out.jsonl").read_bytes().splitlines())
        self.assertCountEqual([(row["custom_id"], row["response"]["body"]["choices"][0]["message"]["content"]) for row in rows],
                              [(name, ANSWER) for name in names])

    def serves_a_named_prompt(self, program, model, folder, root=""):
        """`program` runs in `root`, and has prefilled a text in `folder` there before the first question."""
        pathlib.Path(root + folder, "handbook.md").write_text("This is the handbook. " * 100)
        pathlib.Path(root + folder, "prompts.ini").write_text(f"[prompt handbook]\nfile = {folder}/handbook.md\n")
        command = [*program, *SERVE, model, "--config", f"{folder}/prompts.ini"]
        with InstalledServer(command, {**ENVIRONMENT, "HOME": folder}) as server:
            wait_until(lambda: "handbook is ready" in server.log_text(), "the prompt")
            reply = server.chat("Hello", model="handbook")
        self.assertEqual((reply["model"], reply["choices"][0]["message"]["content"]), ("handbook", ANSWER))
        self.assertGreater(reply["usage"]["prompt_tokens_details"]["cached_tokens"], 1000)

    @staticmethod
    def write_papers(folder):
        papers = pathlib.Path(folder, "papers")
        papers.mkdir(exist_ok=True)
        (papers / "quinces.pdf").write_bytes(pdf_of("BT /F 12 Tf 20 100 Td (Quinces are hard) Tj ET"))
        (papers / "plums.txt").write_text("Plums are soft.")

    @contextlib.contextmanager
    def library_with_a_pdf(self, program, model, folder, root, **variables):
        """`program` runs in `root`, and has scanned a library in `folder` there."""
        self.write_papers(root + folder)
        command = [*program, *SERVE, model, "--library", f"{folder}/papers"]
        with InstalledServer(command, {**ENVIRONMENT, "HOME": folder, **variables}) as server:
            wait_until(lambda: states(server, model="documents").get("plums.txt") == "ready", "the library")
            yield server

    def names_the_missing_converter(self, program, model, folder, root="", **variables):
        with self.library_with_a_pdf(program, model, folder, root, **variables) as server:
            self.assertIn("install the package mupdf-tools", states(server, model="documents")["quinces.pdf"])

    def answers_from_a_pdf(self, program, model, folder, root=""):
        with self.library_with_a_pdf(program, model, folder, root) as server:
            self.quotes_the_pdf(server)

    def quotes_the_pdf(self, server):
        wait_until(lambda: states(server, model="documents").get("quinces.pdf", "reading") != "reading", "the conversion")
        self.assertIn(states(server, model="documents")["quinces.pdf"], ("prefill", "ready"))
        reply = server.chat("Are quinces hard?", model="documents")
        self.assertEqual((reply["model"], reply["choices"][0]["message"]["content"]), ("documents/quinces.pdf", ANSWER))
        self.assertEqual(reply["sources"], [{"document": "quinces.pdf", "page": 1, "text": "Quinces are hard"}])

    def embeds(self, program, folder, root=""):
        """`program` runs in `root`, and serves an encoder that is written to `folder` there."""
        encoder_cases.write_tiny(root + folder)
        with InstalledServer([*program, *SERVE, folder], {**ENVIRONMENT, "HOME": "/tmp"}) as server:
            plain, accented, other = encoder_cases.embed(server, ["a e", "A É", "b"])
        self.assertEqual(plain, accented)
        self.assertNotEqual(plain, other)

    def serves_an_adapter(self, program, folder, root=""):
        """`program` runs in `root`, and serves a base and an adapter that are written to `folder` there."""
        top = pathlib.Path(root + folder)
        top.mkdir()
        adapter_folder.write_random_adapter(top / "tuned", family_folder.write_folder(adapter_folder.family("llama"), top / "base"))
        command = [*program, "serve", f"{folder}/base", "--port", "0", "--threads", "1", "--lora-modules", f"tuned={folder}/tuned"]
        with InstalledServer(command, {**ENVIRONMENT, "HOME": "/tmp"}) as server:
            base, tuned, unscaled = (server.complete([7, 8, 9], max_tokens=1, logprobs=3, **fields)["choices"][0]["logprobs"]
                                     for fields in ({}, {"model": "tuned"}, {"lora": [{"id": 0, "scale": 0}]}))
        self.assertNotEqual(tuned, base)
        self.assertEqual(unscaled, base)

    def shows_the_page(self, command):
        """The command starts a server, whose page has all its files. The libraries equal those of this system."""
        def get(path):
            with urllib.request.urlopen(f"http://127.0.0.1:{server.port}/{path}") as reply:
                return reply.read()

        with InstalledServer(command, {**ENVIRONMENT, "HOME": "/tmp"}) as server:
            parts = re.findall(r'(?:src|href)="(page/[^"]+)"', get("").decode())
            self.assertIn("page/libraries.js", parts)
            for path in parts:
                self.assertTrue(get(path), path)
            fonts = re.findall(r"url\((fonts/[^)]+\.woff2)\)", get("page/katex.min.css").decode())
            self.assertIn("fonts/KaTeX_Main-Regular.woff2", fonts)
            for folder, names in (("pdf/build", ["pdf.js", "pdf.worker.js"]), ("katex", ["katex.js", "katex.min.css", *fonts])):
                for name in names:
                    with open(f"/usr/share/javascript/{folder}/{name}", "rb") as file:
                        self.assertTrue(get(f"page/{name}") == file.read(), name)

    def has_documents(self, prefix):
        """The documents are there and their links lead somewhere, and so do those of the list of licences."""
        top = os.path.join(prefix, "share", "doc", "kvasir")
        for page in ("README.md", *glob.glob("docs/**/*.md", root_dir=ROOT, recursive=True)):
            with open(f"{top}/{page}", encoding="utf-8") as file:
                for target in re.findall(r"\]\(([\w./-]+)[)#]", file.read()):
                    self.assertTrue(os.path.exists(os.path.join(top, os.path.dirname(page), target)), (page, target))
        [curl] = glob.glob("libcurl4-*-dev.txt", root_dir=f"{top}/licenses")
        for name in ("libcli11-dev.txt", "nlohmann-json3-dev.txt", curl, "libjs-pdf.txt", "libjs-katex.txt",
                     "fonts-katex.txt", "common-licenses/Apache-2.0"):
            self.assertGreater(os.path.getsize(f"{top}/licenses/{name}"), 500, name)

    def has_licences_of(self, prefix, libraries):
        """Each library has the licence of the package from which this machine has it."""
        self.assertGreater(len(libraries), 20)
        owners = output_of("dpkg-query", "-S", "*.so*")  # Each pattern is a pass over all files of the system.
        owner_of = {name: package for package, name in re.findall(r"^(\S+):\S+: /(?:usr/)?lib/[^/\n]+/([^/\n]+)$", owners, re.M)}
        for package in {owner_of[name] for name in libraries}:
            with open(f"/usr/share/doc/{package}/copyright", "rb") as want, \
                    open(f"{prefix}/share/doc/kvasir/licenses/{package}.txt", "rb") as got:
                self.assertEqual(got.read(), want.read(), package)
