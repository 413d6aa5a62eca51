"""Settings that people bring from other servers take effect, or the start says that they do not."""

import json
import pathlib
import unittest

from cli_harness import ProgramTest, clean_environment, wait_until
from server_harness import Router, Server
from support.route_harness import FleetTest, key


class ForeignSettingsTest(FleetTest, ProgramTest):
    def test_variables_are_named_once_without_their_values(self):
        variables = dict.fromkeys(["LLAMA_API_KEY", "VLLM_API_KEY", "LLAMA_ARG_CTX_SIZE", "VLLM_PORT"], "s3cret")
        keys = {"KVASIR_API_KEY": "own"}
        env = clean_environment(**variables, **keys)
        with (Server(self.models["red"], env=env) as one, Server(*self.models.values(), env=env) as several,
              Router(one.url, environment=variables | keys) as router):
            self.cached(several, "a", "own")
            for log in (process.log_text() for process in (one, several, router)):
                self.assertEqual([log.count(f"{name} is ignored") for name in variables], [1] * 4)
                self.assertNotIn("s3cret", log)

    def test_a_list_for_a_single_setting_is_not_cut_in_silence(self):
        settings = pathlib.Path(self.folder, "k.ini")
        settings.write_text("top-p = [0.5, 1]\napi-key = [a, b]\nmin-p = [0]\n[model red]\ntop-k = [1, 2]\n")
        server = self.server("--config", settings)
        self.assertEqual([server.request("GET", "/v1/models", None, key(who))[0] for who in ("a", "b", "c")], [200, 200, 401])
        self.assertEqual([line.split("k.ini:")[1].split()[:2] for line in server.log_lines() if "only the last" in line],
                         [["1:", "top-p"], ["5:", "top-k"]])
        self.assertRegex(self.server("--stages", "127.0.0.1:1", "--stages", "").log_text(), "stages .* only the last")
        settings.write_text("api-key-file = [first, last]\n")
        self.fails("serve", self.models["red"], "--config", str(settings), says="into one file")

    def test_a_key_with_a_comma_stays_one_key(self):
        server = self.server("--api-key", "sk-a,sk-b")
        self.assertEqual([server.request("GET", "/v1/models", None, key(who))[0] for who in ("sk-a", "sk-a,sk-b")], [401, 200])
        self.assertIn("one key, with its comma", server.log_text())

    def test_wildcards_in_origins(self):
        for pattern, allowed, refused in [
                ("chrome-extension://*", "chrome-extension://abc", "https://abc moz-extension://abc"),
                ("https://*.a.example", "https://x.a.example https://x.Y.A.example",
                 "https://a.example https://xa.example http://x.a.example https://x.a.example:8 https://x.a.example.b.example"),
                ("http://box:*", "http://box http://box:81", "http://box.example:81 http://xbox http://box:81.example")]:
            server = self.server("--cors-origin", pattern)
            for origin in f"{allowed} {refused}".split():
                status, headers, _ = server.request("GET", "/v1/models", None, {"Origin": origin})
                self.assertEqual((status, headers["Access-Control-Allow-Origin"]), (200, origin) if origin in allowed.split() else (403, None))

    def test_a_misplaced_wildcard_gets_a_warning_and_allows_nothing(self):
        patterns = ["*.a.example", "https://*a.example", "https://a.*", "*://a.example", "https://a.example/*"]
        server = self.server("--cors-origin", ",".join([*patterns, "https://b.example"]))
        for host, status in {"b.example": 200, "a.example": 403, "x.a.example": 403, "xa.example": 403}.items():
            self.assertEqual(server.request("GET", "/v1/models", None, {"Origin": f"https://{host}"})[0], status)
        for pattern in patterns:
            self.assertIn(f"--cors-origin {pattern} matches no page", server.log_text())

    def test_logs_and_errors_have_no_control_characters(self):
        name = "é\x9b2J\x1b[2J\x7f\u202e\r\nforged"
        controls = r"[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]|\nforged"
        for options in ([], ["--log-json"]):
            server = self.server("--served-model-name", name, *options)
            server.complete("a", max_tokens=1, user=name, **{name: 1})
            [line] = wait_until(lambda server=server: [line for line in server.log_lines() if "prompt_tokens" in line], "the log")
            self.assertIn(r"é\u009b2J", line)
            self.assertNotRegex(server.output() + server.log_text(), controls)
        self.assertIn(name, json.loads(line).values())
        self.assertNotRegex(self.fails("inspect", f"/{name}\udc9b"), controls)


if __name__ == "__main__":
    unittest.main()
