"""packaging/monitoring: a real Prometheus scrapes a small fleet and answers the dashboard, and promtool fires the alerts."""

import json
import os
import re
import subprocess
import unittest
import urllib.parse
import urllib.request

from cli_harness import ROOT, make_certificate, wait_until
from support.launcher import Service
from support.metrics import scrape
from support.ports import free_port
from support.route_harness import FleetTest, key, story
from support.stores import StorageNode

ALERTS = os.path.join(ROOT, "packaging", "monitoring", "alerts.yaml")
# For each alert: its series with their values of one hour, first in trouble and then healthy, in promtool's notation.
SERIES = {
    "KvasirProcessDown": [('up{job="kvasir-server"}', "0x60", "1x60")],
    "KvasirNoServer": [('kvasir_route_engine_up{engine="a"}', "0x60", "1x60"), ('kvasir_route_engine_up{engine="b"}', "0x60", "0x60")],
    "KvasirRequestsFail": [('kvasir_route_replies_total{route="/v1/messages",status="503"}', "0+10x60", "0+1x60"),
                           ('kvasir_route_replies_total{route="/v1/messages",status="200"}', "0+90x60", "0+90x60")],
    "KvasirQueueFull": [("kvasir_engine_requests_refused_total", "0+1x60", "7x60")],
    "KvasirSlowFirstToken": [('kvasir_api_first_token_seconds_bucket{le="30"}', "0+5x60", "0+10x60"),
                             ('kvasir_api_first_token_seconds_bucket{le="60"}', "0+8x60", "0+10x60"),
                             ('kvasir_api_first_token_seconds_bucket{le="+Inf"}', "0+10x60", "0+10x60")],
    "KvasirSlowStreams": [("kvasir_api_token_gap_seconds_sum", "0+430x60", "0+100x60"),
                          ("kvasir_api_token_gap_seconds_count", "0+1000x60", "0+1000x60")],
    "KvasirKvMemoryShort": [("kvasir_engine_preemptions_total", "0+10x60", "0+1x60")],
    "KvasirModelRestarts": [('kvasir_model_starts_total{model="a"}', "0+1x60", "20x60")],
    "KvasirStoreDown": [('kvasir_store_up{store="remote"}', "0x60", "1x60")],
    "KvasirClearWaits": [("kvasir_store_pending_clears", "1x60", "0x60")],
    "KvasirNodeDiskFails": [("kvasir_node_disk_up", "0x60", "1x60")],
    "KvasirCopiesLack": [("kvasir_node_underreplicated_blocks", "1x60", "0x60")],
    "KvasirResponsesFail": [("kvasir_responses_up", "0 0 1 " * 21, "1x57 0 1 1")],
    "KvasirResponsesDisplaced": [("kvasir_responses_displaced_total", "0+1x60", "7x60")],
    "KvasirCertificateExpires": [("kvasir_node_certificate_expiry_timestamp_seconds", "86400x60", "8640000x60")],
    "KvasirSecretFileWrong": [("kvasir_files_failing", "1x60", "0x60")],
}
# Further cases in the same form. "_" is a missing value.
FURTHER_SERIES = [
    ("KvasirNoServer", [("kvasir_route_retries_total", "0x60", "0x60"), (healthy, "_x60", values)])
    for healthy, values in (('kvasir_route_engine_up{engine="a"}', "1x60"), ('kvasir_model_loaded{model="a"}', "0x60"))
] + [
    ("KvasirRequestsFail", [(f'kvasir_{door}_replies_total{{route="{route}",status="503"}}', "0+10x60", "0x60"),
                            (f'kvasir_{door}_replies_total{{route="/ready",status="503"}}', "0x60", "0+10x60"),
                            (f'kvasir_{door}_replies_total{{route="/health",status="200"}}', "0+900x60", "0x60")])
    for door in ("route", "api") for route in ("/v1/messages", "/api/chat", "/chat/completions", "/v2/rerank", "/infill")
]


def packaged(*path):
    with open(os.path.join(ROOT, "packaging", *path), encoding="utf-8") as file:
        return file.read()


class MonitoringTest(FleetTest):
    def write(self, name, value):
        with open(path := os.path.join(self.folder, name), "w", encoding="utf-8") as file:
            json.dump(value, file)  # JSON is YAML too.
        return path

    def promtool(self, *args, text=None):
        run = subprocess.run(["promtool", *args], input=text, capture_output=True, text=True, check=False)
        return run.returncode, run.stdout + run.stderr

    def test_each_alert_fires_in_trouble_and_only_then(self):
        self.assertEqual(re.findall(r"alert: (\w+)", packaged("monitoring", "alerts.yaml")), list(SERIES))
        alone = [(series.replace("_route_", "_api_"), *values) for series, *values in SERIES["KvasirRequestsFail"]]
        https = [(series.replace("_node_", "_http_"), *values) for series, *values in SERIES["KvasirCertificateExpires"]]
        cases = [*SERIES.items(), *FURTHER_SERIES, ("KvasirRequestsFail", alone), ("KvasirCertificateExpires", https)]
        tests = [{"interval": "1m", "input_series": [{"series": row[0], "values": row[case]} for row in rows],
                  "promql_expr_test": [{"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "1h",
                                        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}] * (case == 1)}]}
                 for alert, rows in cases for case in (1, 2)]
        code, output = self.promtool("test", "rules", self.write("tests.yaml", {"rule_files": [ALERTS], "tests": tests}))
        self.assertEqual(code, 0, output)

    def test_every_query_has_data_from_a_fleet(self):
        ports = [free_port() for _ in range(6)]
        certificate, private_key = make_certificate(self.folder, "localhost")
        node = self.enterContext(StorageNode("--metrics-port", str(ports[0]), "--disk", f"{self.folder}/node", "--tls-cert", certificate,
                                             "--tls-key", private_key))
        servers = [self.server("--kv-remote", f"node://localhost:{node.port}", "--store-ca", certificate, "--metrics-port", port,
                               "--api-key", "alice")
                   for port in ports[1:3]]
        router = self.router(*(server.url for server in servers), "--api-key", "alice", "--metrics-port", ports[3])
        parent = self.server(self.models["blue"], "--api-key", "alice", "--metrics-port", ports[4])
        self.server("--tls-cert", certificate, "--tls-key", private_key, "--metrics-port", ports[5])
        address = f"127.0.0.1:{free_port()}"
        config = self.write("prometheus.yaml", {
            "global": {"scrape_interval": "250ms"}, "rule_files": [ALERTS],
            "scrape_configs": [{"job_name": "kvasir", "static_configs": [{"targets": [f"localhost:{port}" for port in ports]}]}]})
        self.enterContext(Service(["prometheus", f"--config.file={config}", f"--storage.tsdb.path={self.folder}/data",
                                   f"--web.listen-address={address}"]))

        def has_data(query):
            url = f"http://{address}/api/v1/query?" + urllib.parse.urlencode({"query": query.replace("$__rate_interval", "1m")})
            try:
                with urllib.request.urlopen(url, timeout=60) as reply:
                    return any(row["value"][1] != "NaN" for row in json.load(reply)["data"]["result"])
            except OSError:  # Prometheus is still starting.
                return False

        def ask(query, door=router):
            door.post("/v1/chat/completions", {"messages": [{"role": "user", "content": story("m")}]}, key("alice"))
            return has_data(query)

        wait_until(lambda: has_data("sum(up) == 6"), "all six targets")
        queries = [target["expr"] for panel in json.loads(packaged("monitoring", "dashboard.json"))["panels"]
                   for target in panel["targets"]]
        others = re.findall(r"kvasir_\w+", packaged("monitoring", "alerts.yaml") + packaged("kubernetes", "autoscaler.yaml"))
        self.assertGreater(min(len(queries), len(others)), 10)
        for query in queries + others:
            wait_until(lambda query=query: has_data(query) or ask(query), query)
        for door, port in ((servers[0], ports[1]), (parent, ports[4])):  # Each as if it were alone.
            for query in filter(re.compile(r"replies_total|key_\w+_tokens").search, queries):
                own = re.sub(r"(kvasir_\w+)(?:{(.*?)})?", rf'\1{{instance="localhost:{port}",\2}}', query)
                wait_until(lambda own=own, door=door: ask(own, door), own)
        self.assertTrue(has_data('kvasir_api_first_token_seconds_bucket{le=~"1800(.0)?"}'))
        for port in ports:  # Code 3 is for advice on names, such as the colons that vLLM's have.
            code, output = self.promtool("check", "metrics", text=scrape(port))
            self.assertIn(code, (0, 3), output)


if __name__ == "__main__":
    unittest.main()
