"""`kvasir launch` waits for a model by the error's code, whatever its words."""

import http.server
import json
import threading
import unittest

from cli_harness import ProgramTest, kvasir


class Refusing(http.server.BaseHTTPRequestHandler):
    """Lists a model that loads, and answers each POST with the next of the server's `replies`."""

    def reply(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_GET(self):
        self.reply(200, {"data": [{"id": "m", "status": {"value": "loading"}}]})

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.reply(*self.server.replies.pop(0))

    def log_message(self, *_):
        pass


class LaunchWaitTest(ProgramTest):
    def test_the_code_decides(self):
        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Refusing))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        command = ("launch", "vibe", "--print", "--url", f"http://127.0.0.1:{server.server_port}")
        ready = (200, {"max_model_len": 54321})
        server.replies = [(503, {"error": {"code": "unavailable", "message": "Not yet"}}), ready]
        self.assertIn("54321", str(kvasir(*command).stdout))
        server.replies = [(500, {"error": {"code": None, "message": "It crashes while it is being loaded"}}), ready]
        self.assertEqual((kvasir(*command).returncode, server.replies), (1, [ready]))


if __name__ == "__main__":
    unittest.main()
