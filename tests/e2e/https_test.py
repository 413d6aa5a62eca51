"""HTTPS of servers and routers, judged by curl and OpenAI's library."""

import pathlib
import shutil
import socket
import ssl
import subprocess
import unittest

import openai
from cli_harness import BINARY, clean_environment, make_certificate, wait_until
from support.route_harness import ANSWERS, FleetTest


def url_of(server):
    return f"https://localhost:{server.port}"


class HttpsTest(FleetTest):
    def setUp(self):
        super().setUp()
        self.certificate, self.key = make_certificate(self.folder, "localhost")
        self.tls = ("--tls-cert", self.certificate, "--tls-key", self.key)

    def curl(self, server, path, *options):
        return subprocess.run(["curl", "-s", "--noproxy", "*", "--cacert", self.certificate, *options, url_of(server) + path],
                              capture_output=True, text=True, check=False)

    def assert_expires_with(self, certificate, door):
        end = subprocess.check_output(["openssl", "x509", "-enddate", "-noout", "-in", certificate], text=True)
        self.assertIn(f"\nkvasir_http_certificate_expiry_timestamp_seconds {ssl.cert_time_to_seconds(end.strip().split('=')[1])}\n",
                      self.curl(door, "/metrics").stdout)

    def test_whole_and_streamed_replies_of_a_server_a_parent_and_a_router(self):
        server = self.server(*self.tls)
        for door in (server, self.server(self.models["blue"], *self.tls),
                     self.router(url_of(server), "--server-ca", self.certificate, *self.tls)):
            self.assertNotIn("http://", door.output())
            client = openai.DefaultHttpxClient(verify=ssl.create_default_context(cafile=self.certificate))
            api = self.enterContext(openai.OpenAI(base_url=url_of(door) + "/v1", api_key="any", max_retries=0, http_client=client))
            for size, stream in ((500_000, False), (30_000, True), (1, False)):
                metadata = {"long": " ".join(map(str, range(size)))}
                reply = api.responses.create(model="red", input="Hi", metadata=metadata, stream=stream)
                reply = list(reply)[-1].response if stream else reply
                self.assertEqual((reply.output_text, reply.metadata), (ANSWERS["red"], metadata))
            self.assert_expires_with(self.certificate, door)
            # Only the end of the connection ends this reply.
            old = self.curl(door, "/v1/completions", "--http1.0", "--tls-max", "1.2", "--json", '{"prompt": "a", "stream": true}')
            self.assertEqual((old.returncode, old.stdout[-14:]), (0, "data: [DONE]\n\n"))
            status, _, refusal = door.request("GET", "/health")
            self.assertEqual((status, refusal["error"]["code"]), (400, "https_required"))

    def test_certificates_and_authorities_are_checked_and_reloaded(self):
        server = self.server(*self.tls)
        authority = shutil.copy(self.certificate, self.folder + "/ca.pem")
        pathlib.Path(self.key).write_text("broken")
        wait_until(lambda: "stay as they are" in server.log_text(), "the refusal")
        self.assertEqual(self.curl(server, "/health").returncode, 0)
        make_certificate(self.folder, "localhost")
        wait_until(lambda: self.curl(server, "/health").returncode == 0, "the new certificate")
        routers = [self.router(url_of(server), "--server-ca", authority), self.router(url_of(server)),
                   self.router(f"https://127.0.0.1:{server.port}", "--server-ca", self.certificate)]
        for router in routers:
            wait_until(lambda router=router: "certificate verify failed" in router.log_text(), "the refusal")
            self.assertEqual(router.request("GET", "/ready")[0], 503)
        shutil.copy(self.certificate, authority)
        wait_until(lambda: routers[0].request("GET", "/ready")[0] == 200, "the new authority")

    def issue(self, name, issuer):
        files = f"{self.folder}/{name}.crt", f"{self.folder}/{name}.key"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", f"/O={name}", "-addext",
                        f"subjectAltName=DNS:{name}", "-CA", issuer[0], "-CAkey", issuer[1], "-out", files[0], "-keyout", files[1]],
                       check=True, capture_output=True)
        return files

    def test_the_expiry_is_that_of_an_issuer_that_ends_first(self):
        certificate, key = self.issue("localhost", (self.certificate, self.key))  # It lasts 30 days, and its issuer two.
        chain = pathlib.Path(certificate)
        chain.write_text(chain.read_text() + pathlib.Path(self.certificate).read_text())
        self.assert_expires_with(self.certificate, self.server("--tls-cert", certificate, "--tls-key", key))

    def test_an_intermediate_authority_is_trusted_without_its_root(self):
        middle, sibling = (self.issue(name, (self.certificate, self.key)) for name in ("middle", "sibling"))
        certificate, key = self.issue("localhost", middle)
        server = self.server("--tls-cert", certificate, "--tls-key", key)
        self.router(url_of(server), "--server-ca", middle[0]).complete("a", max_tokens=1)
        other = self.router(url_of(server), "--server-ca", sibling[0])
        wait_until(lambda: "certificate verify failed" in other.log_text(), "the refusal")

    def test_a_broken_or_unfinished_handshake_harms_no_other_client_and_no_drain(self):
        server = self.server(*self.tls)
        broken, unfinished = (self.enterContext(socket.create_connection(("127.0.0.1", server.port))) for _ in range(2))
        unfinished.sendall(b"\x16\x03\x01")
        broken.sendall(b"\x16\x03\x01\x00\x04junk")
        self.assertEqual(broken.recv(1), b"\x15")  # An alert.
        self.assertEqual(self.curl(server, "/health", "--fail").returncode, 0)
        server.terminate()
        self.assertEqual(server.process.wait(), 0)

    def test_wrong_settings_end_the_start(self):
        for options, variables, message in ((self.tls[:2], {}, "must be given together"),
                                            ((*self.tls[:3], self.certificate), {}, "private key"),
                                            ((), {"KVASIR_TLS_CERT": ""}, "KVASIR_TLS_CERT is empty")):
            run = subprocess.run([BINARY, "serve", self.models["red"], "--port", "0", *options], capture_output=True, text=True,
                                 env=clean_environment(**variables), check=False, timeout=120)
            self.assertNotEqual(run.returncode, 0)
            self.assertIn(message, run.stderr)


if __name__ == "__main__":
    unittest.main()
