"""The router finds servers, and servers find stores, through a DNS name that changes."""

import pathlib
import socket
import subprocess
import unittest

from cli_harness import BINARY, ProgramTest, clean_environment, kvasir, wait_until
from server_harness import HttpService
from support.dns_harness import NameServer, in_private_network
from support.launcher import Service, listens
from support.route_harness import FleetTest, story


def working(router):
    return sorted(name.split('"')[1] for name, value in router.metrics().items()
                  if name.startswith("kvasir_route_engine_up") and value == 1)


class DnsTest(FleetTest):
    def start(self, host, port, *command):
        service = self.enterContext(Service(command, env=clean_environment()))
        service.wait_for(lambda: listens(port, host), "its port")
        return service.process

    def start_node(self, number, host):
        return self.start(host, 7400, BINARY, "store", "--listen", f"{host}:7400", "--memory", "32M", "--disk",
                          f"{self.folder}/node{number}")

    def wait_until_shared(self, writer, reader, tags):
        for tag in tags:
            tokens = len(story(tag)) // 16 * 16 - 16
            wait_until(lambda tag=tag, tokens=tokens: self.cached(writer, story(tag)) >= 0
                       and self.found(reader, story(tag))["remote"] >= tokens, f"the KV of {tag}")

    @in_private_network
    def test_a_fleet_that_listens_as_the_manifests_do_works_with_only_ipv6_names(self):
        dns = NameServer()
        dns.addresses = {"node-0": ["::1"], "servers": ["::1"]}
        dns.services["_resp._tcp.nodes"] = [("node-0", 7400)]
        self.start("127.0.0.1", 7400, BINARY, "store", "--listen=[::]:7400", "--open", "--memory", "32M", "--metrics-port=7401")
        self.start("127.0.0.1", 8080, BINARY, "serve", self.models["red"], "--host=::", "--open", "--port=8080", "--metrics-port=8081",
                   "--kv-memory", "32M", "--threads", "1", "--kv-remote", "dnssrv+node://_resp._tcp.nodes")
        router = self.router("dns+http://servers:8080")
        wait_until(lambda: router.request("GET", "/ready")[0] == 200 and working(router) == ["http://[::1]:8080"], "the server")
        wait_until(lambda: router.request("POST", "/v1/completions", {"prompt": "a", "max_tokens": 1})[0] == 200, "its model")
        self.wait_until_shared(router, router, ["six"])
        for port in (7401, 8081):
            socket.create_connection(("::1", port)).close()

    @in_private_network
    def test_a_server_that_listens_as_the_image_does_needs_no_ipv6_address(self):
        subprocess.run(["ip", "-6", "address", "flush", "dev", "lo"], check=True)
        server = self.enterContext(HttpService(
            [BINARY, "serve", self.models["red"], "--kv-memory", "32M", "--threads", "1", "--kv-disk", "off"],
            r"open http://127\.0\.0\.1:(?P<port>\d+) in a browser", env=clean_environment(KVASIR_HOST="::", KVASIR_OPEN="1")))
        server.post("/v1/completions", {"prompt": "a", "max_tokens": 1}, {"X-Request-Id": "four"})
        self.assertRegex(server.log_of("four")["peer"], r"^127\.0\.0\.1:")

    @in_private_network
    def test_a_name_with_both_kinds_of_address_means_ipv4_even_if_that_port_is_taken(self):
        hosts = pathlib.Path(self.folder, "hosts")
        hosts.write_text("::1 localhost\n127.0.0.1 localhost\n")
        subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)  # Only in this test's mount namespace.
        command = ["serve", self.models["red"], "--host", "localhost", "--port", "8080", "--kv-memory", "32M", "--threads", "1"]
        self.enterContext(Service([BINARY, *command], "ready on ", env=clean_environment()))
        self.assertTrue(listens(8080))
        second = kvasir(*command)
        self.assertIn("cannot listen on 127.0.0.1:8080", second.stderr.decode())

    @in_private_network
    def test_the_router_follows_a_name(self):
        dns = NameServer()
        for host in ("127.0.0.2", "127.0.0.3"):
            self.start(host, 8080, BINARY, "serve", self.models["red"], "--host", host, "--port", "8080", "--threads", "1",
                       "--kv-memory", "32M", "--api-key", "inner")
        routers = [self.router("--engines", self.engines_file("dns+http://servers:8080/v1 inner")),
                   self.router("dnssrv+http://_http._tcp.servers")]
        self.assertEqual(routers[0].request("GET", "/ready")[0], 503)
        dns.addresses = {"a": ["127.0.0.2"], "b": ["127.0.0.3"]}
        for names in ("a", "ab", "b"):
            dns.addresses["servers"] = [dns.addresses[name][0] for name in names]
            dns.services["_http._tcp.servers"] = [(name, 8080) for name in names]
            urls = [f"http://{host}:8080" for host in dns.addresses["servers"]]
            wait_until(lambda urls=urls: all(working(router) == urls for router in routers), f"the list {urls}")
        dns.down = True
        for router in routers:
            wait_until(lambda router=router: "the last list stays" in router.log_text(), "the warning")
            self.assertEqual(working(router), urls)
        routers[0].complete("a", max_tokens=1)
        routers[1].post("/v1/completions", {"prompt": "a", "max_tokens": 1}, {"X-Api-Key": "inner"})
        routers[0].terminate()
        self.assertEqual(routers[0].process.wait(60), 0)

    @in_private_network
    def test_nodes_with_new_addresses_keep_their_blocks(self):
        dns, url = NameServer(), "dnssrv+node://_resp._tcp.nodes"
        writer, reader = self.server("--kv-remote", url), self.server("--kv-remote", url)  # There is no node yet.
        nodes = [self.start_node(number, f"127.0.1.{number}") for number in (1, 2, 3)]
        dns.addresses = {f"node-{number}.nodes": [f"127.0.1.{number}"] for number in (1, 2, 3)}
        dns.services["_resp._tcp.nodes"] = [(name, 7400) for name in dns.addresses]
        names = {f'kvasir_store_up{{store="remote",node="node://{name}.svc.test:7400"}}' for name in dns.addresses}
        wait_until(lambda: all(names <= set(server.metrics()) for server in (writer, reader)), names)
        self.wait_until_shared(writer, reader, "abcdef")
        writer.kill()
        for number, node in enumerate(nodes, 1):
            node.terminate()
            node.wait()
            self.start_node(number, f"127.0.2.{9 - number}")
            dns.addresses[f"node-{number}.nodes"] = [f"127.0.2.{9 - number}"]
        for tag in "abcdef":
            wait_until(lambda tag=tag: self.found(reader, story(tag))["remote"] >= len(story(tag)) - 32, f"the KV of {tag}")

    @in_private_network
    def test_redis_servers_behind_a_name_get_its_login(self):
        dns = NameServer()
        dns.addresses["cache"] = ["127.0.1.1", "127.0.1.2"]
        for host in dns.addresses["cache"]:
            self.start(host, 6379, "redis-server", "--bind", host, "--requirepass", "p@ss", "--save", "")
        writer, reader = (self.server("--kv-remote", "dns+redis://:p%40ss@cache:6379") for _ in range(2))
        self.wait_until_shared(writer, reader, "abc")
        shown = writer.output() + writer.log_text() + str(writer.metrics())
        self.assertIn("redis://127.0.1.2:6379", shown)
        self.assertNotRegex(shown, "p(@|%40)ss")


class DnsUsageTest(ProgramTest):
    def test_wrong_urls_say_what_to_do(self):
        self.fails("route", "dns+http://servers", says="add the port")
        self.fails("route", "dnssrv+http://servers:80", says="remove the port")
        self.fails("route", "dns+ftp://servers:80", says="http:// and https://")


if __name__ == "__main__":
    unittest.main()
