"""`kvasir route` before engines that err, are busy, stand still, or speak like vLLM, SGLang and llama-server."""

import http.server
import json
import signal
import threading
import unittest

from cli_harness import freeze, wait_until
from server_harness import Stream, text_of
from support.route_harness import ANSWERS, FleetTest, story

USAGE = {"prompt_tokens": 90, "completion_tokens": 4, "prompt_tokens_details": {"cached_tokens": 80}}
TOKENS = ["One", " two", " three", " four"]


class Imitation(http.server.ThreadingHTTPServer):
    """An engine without /ready. `answer(handler)` replies to prompts."""

    def __init__(self, answer=lambda handler: handler.reply(200, {"usage": USAGE}), metrics=None):
        super().__init__(("127.0.0.1", 0), ImitationHandler)
        self.answer, self.metrics, self.prompts = answer, metrics, 0
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class ImitationHandler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def reply(self, status, body):
        text = (body if isinstance(body, str) else json.dumps(body)).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def stream(self, events):
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream; charset=utf-8")
        self.end_headers()
        for event in events:
            self.wfile.write(f"data: {json.dumps(event)}\n\n".encode())

    def do_GET(self):
        page = {"/health": {}, "/v1/models": {"data": [{"id": "m"}]}, "/metrics": self.server.metrics}.get(self.path)
        self.reply(404 if page is None else 200, page)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.prompts += 1
        self.server.answer(self)


def number(router, name, engine):
    return router.metrics()[f'kvasir_route_{name}{{engine="{engine.url}"}}']


class ImitationsTest(FleetTest):
    def engine(self, *args, **fields):
        return self.enterContext(Imitation(*args, **fields))

    def test_an_engine_that_answers_with_errors_rests_and_comes_back(self):
        for fail in (lambda handler: handler.reply(500, {}), lambda handler: handler.reply(503, {}),
                     lambda handler: handler.stream([{"error": {"message": "dead", "code": 500}}])):
            bad, good = self.engine(fail), self.engine()
            router = self.router(bad.url, good.url, "--policy", "least-busy")
            sent = 0
            while "is ejected for 2 s" not in router.log_text():
                sent += 1
                self.assertLess(sent, 10_000, "the engine is not ejected")
                self.assertEqual(json.loads(router.complete("a", stream=True)), {"usage": USAGE})
            failures = bad.prompts  # More than three if the good engine was late for a health check.
            self.assertGreaterEqual(failures, 3)
            self.assertEqual(number(router, "failures_total", bad), failures)
        bad.answer = good.answer
        wait_until(lambda: router.complete("a") and bad.prompts > failures + 3, "requests for the repaired engine")
        self.assertEqual(number(router, "failures_total", bad), failures)

    def test_a_request_that_fails_everywhere_rests_no_engine(self):
        engines = [self.engine(lambda handler: handler.reply(500, "why")) for _ in range(2)]
        router = self.router(*(engine.url for engine in engines))
        for _ in range(5):
            self.assertEqual(router.request("POST", "/v1/completions", {"prompt": "a"})[::2], (500, "why"))
        self.assertEqual([number(router, "engine_up", engine) for engine in engines], [1, 1])

    def test_tokens_are_counted_in_every_form_of_reply(self):
        done = {"type": "response.completed", "response": {
            "usage": {"input_tokens": 90, "output_tokens": 4, "input_tokens_details": {"cached_tokens": 80}},
            "output": [{"text": "x" * 5000}]}}
        replies = [
            ({"choices": [], "usage": USAGE, "prompt_token_ids": list(range(2000))}, (90, 80, 4)),
            ([{"choices": [{"delta": {"role": "assistant", "content": ""}}]},
              *({"choices": [{"delta": {"content": token}}]} for token in TOKENS),
              {"choices": [{"delta": {}, "finish_reason": "length"}]}], (0, 0, 4)),
            ([{"type": "message_start", "message": {"usage": {"input_tokens": 10, "cache_read_input_tokens": 80}}},
              {"type": "content_block_start", "content_block": {"type": "text", "text": ""}},
              *({"type": "content_block_delta", "delta": {"type": "text_delta", "text": token}} for token in TOKENS),
              {"type": "content_block_stop"},
              {"type": "message_delta", "delta": {"stop_reason": "max_tokens"}, "usage": {"output_tokens": 4}},
              {"type": "message_stop"}], (90, 80, 4)),
            ([{"response": {"error": None, "instructions": "x" * 5000}, "type": "response.created"},
              *({"delta": token, "type": "response.output_text.delta"} for token in TOKENS),
              {"text": "".join(TOKENS), "type": "response.output_text.done"}, done], (90, 80, 4)),
        ]
        for reply, counts in replies:
            is_stream = isinstance(reply, list)
            engine = self.engine(lambda handler, reply=reply, is_stream=is_stream:
                                 handler.stream(reply) if is_stream else handler.reply(200, reply))
            router = self.router(engine.url)
            router.complete("a", stream=is_stream)
            self.assertEqual(tuple(number(router, f"{name}_tokens_total", engine)
                                   for name in ("prompt", "cached", "answer")), counts, reply[0] if is_stream else "whole")

    def test_the_events_before_the_first_token_say_nothing_about_the_speed(self):
        engine = self.engine(lambda handler: handler.stream([{"type": "response.created", "response": {}}]))
        router = self.router(engine.url)
        assumed = number(router, "prompt_bytes_per_second", engine)
        router.post("/v1/responses", {"input": story("a"), "stream": True})
        self.assertEqual(number(router, "prompt_bytes_per_second", engine), assumed)

    def test_load_from_other_clients_is_avoided(self):
        for page in ('vllm:num_requests_running{engine="0"} 3.0\nvllm:num_requests_running{engine="1"} 4.0\n'
                     'vllm:num_requests_waiting{engine="0"} 2.0\nvllm:num_requests_waiting_by_reason{r="a"} 2.0\n',
                     "# TYPE llamacpp:requests_processing gauge\nllamacpp:requests_processing 4\n"
                     "llamacpp:requests_deferred 5\n",
                     'sglang:num_running_reqs{model_name="a} b"} 9.0\nsglang:num_queue_reqs{model_name="m"} NaN\n'):
            # From replies without usage the router learns no speed, so a late one does not make this engine look busy.
            idle = self.engine(lambda handler: handler.reply(200, {}))
            busy = self.engine(metrics=page)
            router = self.router(busy.url, idle.url)
            wait_until(lambda router=router, busy=busy: number(router, "foreign_requests", busy) == 9, page)
            for tag in range(10):
                router.complete(f"{tag}")
            self.assertEqual((busy.prompts, idle.prompts), (0, 10))
        busy.metrics = "sglang:num_running_reqs 0\n"
        wait_until(lambda: number(router, "foreign_requests", busy) == 0, "the end of the load")


class RealEnginesTest(FleetTest):
    ENDLESS = {"prompt": "a", "max_tokens": 65000, "ignore_eos": True}

    def test_requests_that_go_directly_to_a_server_are_seen(self):
        server = self.server("--ctx", "65536", "--kv-memory", "64M")
        router = self.router(server.url)
        streams = [self.enterContext(Stream(server, "/v1/completions", {**self.ENDLESS, "stream": False}))
                   for _ in range(3)]
        wait_until(lambda: number(router, "foreign_requests", server) > 0, "the direct requests")
        for stream in streams:
            stream.close()
        wait_until(lambda: number(router, "foreign_requests", server) == 0, "their end")

    def test_a_server_that_stands_still_for_a_while_costs_no_request(self):
        servers = [self.server(), self.server()]
        router = self.router(*(server.url for server in servers), "--policy", "round-robin", "--hang-timeout", 600)
        stream = self.enterContext(Stream(router, "/v1/completions", {**self.ENDLESS, "max_tokens": 2000}))
        self.assertEqual(stream.open(), 200)
        events = stream.events()
        next(events)
        frozen = max(servers, key=router.requests_of)
        freeze(frozen.process)
        # Unless a health check fails first, one of these goes to the frozen server, and is taken from it later.
        for _ in range(2):
            self.assertEqual(router.chat("Hi")["choices"][0]["message"]["content"], ANSWERS["red"])
        self.assertEqual(router.metrics()["kvasir_route_retries_total"], router.requests_of(frozen) - 1)
        frozen.process.send_signal(signal.SIGCONT)
        self.assertEqual(text_of(events)[1], "length")


if __name__ == "__main__":
    unittest.main()
