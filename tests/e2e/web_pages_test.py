"""What a web page of another site can and cannot do with a server, a router and a node on this machine."""

import contextlib
import http.client
import json
import tempfile
import unittest

from cli_harness import slim_model, wait_until
from server_harness import Router, Server
from support.stores import Node

SECRET = "The password of the garden gate is marmalade, and it must be kept from every stranger who asks for it. " * 2
SMALL = ("--kv-memory", "32M", "--ctx", "256", "--threads", "1", "--kv-show-text")


def listed(process, **headers):
    status, _, reply = process.request("GET", "/v1/kv", None, headers)
    assert status == 200 and reply["data"], (status, reply)
    return json.dumps(reply)


class WithoutKeysTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.server = cls.enterClassContext(Server(slim_model(), *SMALL))
        cls.router = cls.enterClassContext(Router(cls.server.url))
        cls.server.complete(SECRET, max_tokens=1)

    def test_a_foreign_page_can_neither_clear_nor_compute(self):
        for process in (self.server, self.router):
            rebound = f"other.example:{process.port}"
            for page in ({"Origin": "https://other.example"}, {"Origin": "null"},
                         {"Origin": f"http://{rebound}", "Host": rebound}):
                for method, path in (("POST", "/v1/kv/clear"), ("POST", "/v1/completions"), ("GET", "/v1/kv"),
                                     ("OPTIONS", "/v1/kv"), ("GET", "/health")):
                    status, headers, reply = process.request(method, path, "{}", {"Content-Type": "text/plain", **page})
                    self.assertEqual(status, 403, (page, path))
                    self.assertIn(f"--cors-origin {page['Origin']}", reply["error"]["message"])
                    self.assertNotIn("Access-Control-Allow-Origin", headers)
        self.assertIn("marmalade", listed(self.server))

    def test_a_foreign_host_is_refused(self):
        for process in (self.server, self.router):
            for host in (f"localhost:{process.port}", "host.docker.internal", "172.17.0.1:8080"):
                self.assertIn("marmalade", listed(process, Host=host))
            for more in ({}, {"X-Forwarded-Host": "localhost", "X-Forwarded-Proto": "https"}):
                status, _, reply = process.request("GET", "/v1/kv", None, {"Host": "other.example", **more})
                self.assertEqual((status, reply["error"]["code"]), (403, "host_not_allowed"))
                self.assertIn("--cors-origin http://other.example", reply["error"]["message"])

    def test_an_explanation_shows_no_cached_text(self):
        for process in (self.server, self.router):
            # An explanation quotes the request's own prompt, and not the cached one that it left.
            reply = process.post("/v1/completions", {"prompt": SECRET[:34] + " wrong", "max_tokens": 1, "kvasir": True})
            self.assertNotIn("marm", json.dumps(reply["kvasir"]))

    def test_own_pages_local_pages_and_pages_behind_a_proxy_work(self):
        for process in (self.server, self.router):
            for page in ({"Origin": process.url}, {"Origin": "https://chat.internal", "Host": "chat.internal"},
                         {"Origin": "https://chat.example", "Sec-Fetch-Site": "same-origin"}):
                self.assertEqual(process.request("POST", "/tokenize", {"content": "a"}, page)[0], 200, page)
            local = {"Origin": "http://localhost:3000", "Access-Control-Request-Method": "POST"}
            for method, wanted in (("OPTIONS", 204), ("POST", 200)):
                status, headers, _ = process.request(method, "/tokenize", {"content": "a"}, local)
                self.assertEqual((status, headers.get_all("Access-Control-Allow-Origin")), (wanted, [local["Origin"]]))

    def test_the_metrics_port_of_a_node_refuses_pages(self):
        with Node() as node:
            connection = http.client.HTTPConnection("127.0.0.1", node.metrics_port, timeout=300)
            self.addCleanup(connection.close)
            for headers, wanted in (({"Origin": "https://other.example"}, 403), ({"Host": "other.example"}, 403), ({}, 200)):
                connection.request("GET", "/metrics", headers=headers)
                with connection.getresponse() as reply:
                    reply.read()
                    self.assertEqual(reply.status, wanted)

    def test_a_listed_name_is_trusted(self):
        with Router(self.server.url, "--cors-origin", "https://app.example,http://box.example:81") as router:
            self.assertIn("marmalade", listed(router, Host="box.example:81", Origin="http://box.example:81"))
            status, headers, _ = router.request("POST", "/tokenize", {"content": "a"}, {"Origin": "https://app.example"})
            self.assertEqual((status, headers.get_all("Access-Control-Allow-Origin")), (200, ["https://app.example"]))


class WithKeysTest(unittest.TestCase):
    def test_addresses_and_text_need_the_key_and_nothing_else(self):
        key = {"Authorization": "Bearer k"}
        with contextlib.ExitStack() as stack:
            node = stack.enter_context(Node())
            address = f"127.0.0.1:{node.port}"
            server = stack.enter_context(Server(slim_model(), *SMALL, "--api-key", "k", "--kv-remote", f"node://{address}"))
            node.kill()
            server.post("/v1/completions", {"prompt": SECRET, "max_tokens": 1}, key)
            wait_until(lambda: address in json.dumps(server.request("GET", "/health", None, key)[2]), "the store to fail")
            for headers in ({}, {"Authorization": "Bearer wrong"}):
                status, _, health = server.request("GET", "/health", None, headers)
                self.assertEqual((status, health["status"]), (200, "ok"))
                self.assertIn("fails", health["stores"]["remote"])
                self.assertNotIn("127.0.0.1", json.dumps(health))
            self.assertIn("marmalade", listed(server, Host="box.example", Origin="http://box.example", **key))
            # A router that has the key and asks for none is protected by its address alone.
            engines = stack.enter_context(tempfile.NamedTemporaryFile("w"))
            print(server.url, "k", file=engines, flush=True)
            router = stack.enter_context(Router("--engines", engines.name))
            self.assertIn("marmalade", listed(router))
            self.assertEqual(router.request("GET", "/v1/kv", None, {"Host": "other.example"})[0], 403)


if __name__ == "__main__":
    unittest.main()
