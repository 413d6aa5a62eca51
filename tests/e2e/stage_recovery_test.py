"""A pipeline that ran yesterday runs today: restarting only the server is enough after any update."""

import hashlib
import signal
import unittest
import uuid

from cli_harness import ROOT, clean_environment, make_certificate
from server_harness import Server
from support.family_logits import golden_family
from support.hub_mock import Hub
from support.models import family_folder
from support.ports import free_port
from support.stages import StagesCase, addresses, ask, tokens

FILE_SYSTEM = f"{ROOT}/build/release/tests/libcluster_file_system.so"  # Build that target first.
REPO = "o/tiny"


def answer(server):
    return server.complete([5, 6, 7], max_tokens=1, logprobs=3)["choices"]


class NewVersions(StagesCase):
    def setUp(self):
        super().setUp()
        self.hub = Hub()
        self.addCleanup(self.hub.close)
        self.hub.repos = {}

    def machine(self, name):
        home = self.work / name
        return clean_environment(HOME=str(home), XDG_CACHE_HOME=f"{home}/cache", HF_HOME=f"{home}/hf", HF_ENDPOINT=self.hub.url("/"),
                                 no_proxy="*", HF_HUB_OFFLINE="0")

    def files_of(self, version, **config):
        family = golden_family("llama")
        family["config"] |= config
        files = {path.name: path.read_bytes() for path in family_folder.write_folder(family, self.work / uuid.uuid4().hex).iterdir()}
        weights = bytearray(files["model.safetensors"])
        weights[-1] ^= version
        return files | {"model.safetensors": bytes(weights)}

    def publish(self, files, repo=REPO):
        self.hub.repos |= {(repo, "main"): files, (repo, hashlib.sha1(repr(files).encode()).hexdigest()): files}

    def server(self, stage, repo=REPO, **more):
        staged = ["--stages", addresses(stage)] if stage else []
        return Server(repo, "--threads", 1, "--kv-memory", "4M", "--ctx", 64, *staged, env=self.machine("server"), **more)

    def test_the_stage_runs_the_version_that_the_server_has_chosen(self):
        self.publish(self.files_of(0))
        stage = self.stage(REPO, env=self.machine("stage"))
        answers = []
        # The last one does not load, because its context is too short.
        for files in (self.files_of(0), self.files_of(1), self.files_of(2, max_position_embeddings=32)):
            self.publish(files)
            with self.server(stage) as server, self.server(None) as alone:
                answers.append(answer(server))
                self.assertEqual(answers[-1], answer(alone))
        self.assertEqual([one == answers[1] for one in answers], [False, True, True])

    def test_the_stage_fetches_no_repository_that_only_the_server_names(self):
        self.publish(self.files_of(0))
        self.publish(self.files_of(1), "o/other")
        with self.server(self.stage(REPO, env=self.machine("stage")), "o/other", wait=False) as server:
            self.assertEqual(server.process.wait(120), 2)
            self.assertIn("has other weights", server.log_text())
        self.assertEqual([path.name for path in self.work.glob("stage/hf/hub/models--*")], ["models--o--tiny"])


class HangingDisk(StagesCase):
    def test_a_stage_whose_model_is_on_it_says_so(self):
        model = self.model("llama")
        stage = self.stage(model, env=clean_environment(LD_PRELOAD=FILE_SYSTEM, KVASIR_TEST_HANG=str(model)))
        (self.work / "llama.hangs").touch()
        self.refused(model, "--stages", addresses(stage), says=["the disk does not answer"], code=1)


class NewSecrets(StagesCase):
    def test_a_new_password_and_certificate_count_for_the_next_server_and_sighup_ends_nothing(self):
        model, password = self.model("llama"), self.work / "password"
        password.write_text("first-1")
        certificate, key = make_certificate(self.work, "localhost")
        stage = self.stage(model, "--store-password-file", password, "--tls-cert", certificate, "--tls-key", key)
        options = ("--stages", f"localhost:{stage.port}", "--store-password-file", password, "--store-ca", certificate)
        with self.serve(model, [], *options) as server:
            password.write_text("second-2")
            make_certificate(self.work, "localhost")
            stage.process.send_signal(signal.SIGHUP)
            stage.wait_for_log("certificates were read again")
            expected = ask(server, tokens(1))[0]
        with self.serve(model, [], *options) as server:
            self.assertEqual(ask(server, tokens(1))[0], expected)
        self.refused(model, *options[:2], "--store-password", "first-1", *options[4:], says=["refuses the login"])

    def test_the_systems_certificates_count_for_stages(self):
        model = self.model("llama")
        certificate, key = make_certificate(self.work, "localhost")
        stage = self.stage(model, "--tls-cert", certificate, "--tls-key", key)
        with Server(str(model), "--threads", 1, "--stages", f"localhost:{stage.port}", "--store-tls",
                    env=clean_environment(SSL_CERT_FILE=str(certificate))) as server:
            self.assertTrue(ask(server, tokens(1))[0])


class Names(StagesCase):
    def test_a_name_means_what_the_system_says(self):
        """Only the system's resolver knows this name of loopback, as only it knows those from mDNS."""
        model, password = self.model("llama"), ("--store-password", "right")
        name = f"0x7f000001:{free_port()}"
        self.assertIn("means loopback here", self.stage(model, *password, listen=name).log_text())
        with self.serve(model, [], "--stages", name, *password) as server:
            self.assertTrue(ask(server, tokens(1))[0])


if __name__ == "__main__":
    unittest.main()
