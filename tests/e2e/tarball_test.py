"""The tarball, made from the build under test, in a root that has nothing but glibc."""

import glob
import http.server
import os
import re
import shutil
import ssl
import subprocess
import tempfile
import threading
import unittest

from cli_harness import BINARY, clean_environment, make_certificate, need_debians_libraries
from support.package_harness import ENVIRONMENT, SERVE, PackageTest, inside, output_of

PLACE = "/any folder"


class TarballTest(PackageTest):
    @classmethod
    def setUpClass(cls):
        need_debians_libraries()
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        output_of("cpack", "--config", f"{os.path.dirname(BINARY)}/CPackConfig.cmake", "-G", "TGZ", "-B", work)
        cls.tarball, = glob.glob(f"{work}/kvasir-*.tar.gz")
        cls.root = f"{work}/root"
        cls.prefix = cls.root + PLACE
        os.makedirs(cls.prefix)
        output_of("tar", "-xf", cls.tarball, "-C", cls.prefix, "--strip-components=1")
        glibc = {os.path.basename(path) for path in output_of("dpkg-query", "-L", "libc6").split()}
        for path in re.findall(r"/\S+", output_of("ldd", BINARY)):
            if os.path.basename(path) in glibc:
                os.makedirs(cls.root + os.path.dirname(path), exist_ok=True)
                shutil.copy(path, cls.root + path)
        os.symlink(f"{PLACE}/bin/kvasir", f"{cls.root}/link")

    def kvasir(self):
        command = [*inside(self.root), "/link"]
        if os.getuid() and subprocess.run([*command[:3], "true"], check=False).returncode:
            self.skipTest("this system lets only root make a namespace")
        return command

    def test_it_serves_and_finds_its_kv_after_a_restart(self):
        self.write_model(f"{self.root}/model.gguf")
        self.serves_and_remembers([*self.kvasir(), *SERVE, "/model.gguf"], HOME="/user")

    def test_it_serves_an_encoder(self):
        self.embeds(self.kvasir(), "/encoder", self.root)

    def test_it_serves_the_page_with_its_libraries(self):
        self.write_model(f"{self.root}/model.gguf")
        self.shows_the_page([*self.kvasir(), *SERVE, "/model.gguf"])

    def test_it_is_small_and_complete(self):
        self.assertLess(os.path.getsize(self.tarball), 25_000_000)
        self.has_documents(self.prefix)
        self.has_licences_of(self.prefix, os.listdir(f"{self.prefix}/lib/kvasir"))
        self.assertEqual(sorted(os.listdir(f"{self.prefix}/lib/systemd/system")),
                         ["kvasir-gateway.service", "kvasir-node.service", "kvasir-router.service", "kvasir-stage.service",
                          "kvasir.service"])

    def test_it_trusts_the_certificates_of_each_kind_of_system(self):
        folder = self.new_folder()
        self.write_model(f"{folder}/m.gguf")
        certificate, key = make_certificate(folder, "localhost")

        class Files(http.server.SimpleHTTPRequestHandler):
            def __init__(self, *arguments):
                super().__init__(*arguments, directory=folder)

            def log_message(self, *_):
                pass

        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Files))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        pull = [*self.kvasir(), "pull", f"https://localhost:{server.server_port}/m.gguf", "--force", "--retries", "0",
                "--models-dir", "/models"]
        refused = subprocess.run(pull, env=ENVIRONMENT, capture_output=True, text=True, check=False)
        self.assertIn("certificate", refused.stderr)
        self.assertNotEqual(refused.returncode, 0)
        for bundle in ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem"):
            with self.subTest(bundle):
                shutil.rmtree(f"{self.root}/etc", ignore_errors=True)
                os.makedirs(self.root + os.path.dirname(bundle))
                shutil.copy(certificate, self.root + bundle)
                self.assertEqual(output_of(*pull, env=ENVIRONMENT), "/models/m.gguf\n")

    def test_the_man_page_and_the_completions_have_every_option(self):
        options = re.findall(r"(?:^  |,)(--[a-z-]+)", output_of(BINARY, "serve", "--help", env=clean_environment()), re.M)
        self.assertGreater(len(options), 50)
        for name in ("man/man1/kvasir.1", "zsh/site-functions/_kvasir"):
            with open(f"{self.prefix}/share/{name}", encoding="utf-8") as file:
                self.assertLessEqual(set(options), set(re.findall(r"--[a-z-]+", file.read().replace("\\-", "-"))), name)

        def offers(*words):
            script = 'source "$0"; COMP_WORDS=(kvasir "$@"); COMP_CWORD=$#; _kvasir; echo "${COMPREPLY[*]}"'
            return output_of("bash", "-c", script, f"{self.prefix}/share/bash-completion/completions/kvasir", *words).split()

        self.assertEqual(sorted(offers("serve", "m.gguf", "--")), sorted(options))
        self.assertEqual(offers("se"), ["serve"])
        self.assertEqual(offers("bench", "st"), ["store", "strategies"])
        self.assertEqual(offers("serve", "--kv-disk", "o"), ["off"])
        self.assertEqual(offers("serve", "mo"), [])  # The shell offers files then.


if __name__ == "__main__":
    unittest.main()
