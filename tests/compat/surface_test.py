"""Every command, option, route, field and metric of 0.14.0 is still there. Additions are free."""

import functools
import itertools
import json
import os
import pathlib
import re
import tempfile
import unittest

import surface_features
import surface_ollama
import tiny_models
from harness import Node, Router, Server, cli, gguf, records, wait_until
from surface_names import commands_in_help, options_in_help, paths_in, surface_of_log, surface_of_metrics, surface_of_reply

TALK = [{"role": "user", "content": "Hello"}]
TOOL = {"name": "clock", "parameters": {"type": "object"}}
CALL = [{"role": "user", "content": "What time is it?"}]
PROTOCOLS = {  # Path: a plain request, and one that is answered by a call.
    "/v1/chat/completions": ({"messages": TALK, "logprobs": True, "top_logprobs": 1, "return_token_ids": True},
                             {"messages": CALL, "tools": [{"type": "function", "function": TOOL}]}),
    "/v1/completions": ({"prompt": "One two", "max_tokens": 2, "echo": True, "logprobs": 1},
                        {"prompt": "One tea", "max_tokens": 2, "return_token_ids": True}),
    "/v1/responses": ({"input": TALK}, {"input": CALL, "tools": [{"type": "function", **TOOL}]}),
    "/v1/messages": ({"messages": TALK, "max_tokens": 40},
                     {"messages": CALL, "max_tokens": 40, "tools": [{"name": "clock", "input_schema": TOOL["parameters"]}]}),
}
OTHER_REQUESTS = [  # In this order. No body: GET.
    ("/v1/messages/count_tokens", {"messages": TALK}), ("/v1/embeddings", {"input": "a"}),
    ("/v1/responses/input_tokens", {"input": TALK}), ("/chat/completions", {"messages": TALK}), ("/v1/kv/losses", None),
    ("/tokenize", {"content": "a b", "with_pieces": True}), ("/tokenize", {"prompt": "a b"}),
    ("/detokenize", {"tokens": [100]}), ("/apply-template", {"messages": TALK}), ("/v1/kv/find", {"messages": TALK}),
    ("/v1/kv/pin", {"messages": TALK}), ("/v1/kv", None), ("/v1/kv/unpin", {"messages": TALK}), ("/v1/kv/clear", {}),
    *[(path, None) for path in ("/v1/models", "/v1/models/m", "/tokenizer_info", "/health", "/ready", "/version", "/",
                                "/models", "/v1/health")]]
REQUEST_FIELDS = """model messages prompt input instructions system max_tokens max_completion_tokens max_output_tokens
    min_tokens temperature top_p top_k min_p presence_penalty frequency_penalty repetition_penalty repeat_penalty logit_bias
    seed n best_of stop stop_sequences stop_token_ids ignore_eos stream stream_options priority timeout_s cache_salt no_store
    user kvasir return_token_ids return_tokens_as_token_ids logprobs top_logprobs prompt_logprobs tools tool_choice
    parallel_tool_calls chat_template_kwargs add_generation_prompt continue_final_message parse_special echo response_format
    structured_outputs guided_json guided_regex guided_choice guided_grammar grammar json_schema text thinking reasoning
    reasoning_effort output_config include_stop_str_in_output add_special_tokens prompt_cache_options truncation
    previous_response_id store suffix truncation_side skip_special_tokens lora documents""".split()
VALUES = {
    "serve --kv-type": "f16 int8 int4 r8 k=int8,v=int4", "serve --kv-evict": "lru lfu gdsf",
    "serve --kv-strategy": "static dynamic shared paged", "serve --speculate": "off ngram auto",
    "serve --placement": "consistent hash range", "serve --replication": "primary-replica multi-primary",
    "serve --isa": "scalar", "serve --device": "cpu gpu simulated", "serve --prefill-chunk": "auto 64",
    "serve --kv-host-memory": "auto off 1M", "store --eviction": "lru lfu",
    "route --policy": "time hash longest-prefix least-busy two-choices random round-robin",
    "bench evict --policies": "lru lfu gdsf belady", "bench strategies --kv-evict": "lru",
    "bench strategies --scenario": "mixed shared chat unique", "bench serve --scenario": "shared chat unique replay agent",
    "bench serve --endpoint": "chat completions messages responses", "serve --read-ahead": "on off",
    "serve --truncation": "auto disabled", "serve --numa": "auto off distribute isolate numactl",
    "serve --pooling": "last mean cls", "serve --reply-keepalive": "off 10", "serve --cache-weights": "off",
    "serve --mmproj-type": "auto R8", "bench kernels --kernels": "products attention rows"}
LOAD = "-n 2 --prefix-tokens 4 --tail-tokens 4 --output-tokens 3"
REPORTS = {
    "run": "MODEL --threads 1 --ctx 256 -p Hello --json", "inspect": "MODEL --json", "sim": "--trace TRACE --json -",
    "logits": "MODEL --threads 1 --ctx 256 --tokens 1,2 --top 2",
    "perplexity": "MODEL --threads 1 -f TRACE --kv-type int8 --json", "quantize": "MODEL OUT Q8_0 --check TRACE --force --json",
    "bench evict": "--trace TRACE --json", "bench placement": "--stores 3 --runs 100 --json",
    "bench model": "MODEL --threads 1 -p 8 -n 2 -b 1 --context 8 -r 1 --breakdown --json",
    "bench kernels": "--threads 1 --kernels products,rows --format Q4_0 --shape 64x64 --rows 1 --memory 1M -r 1 --json",
    "bench strategies": f"MODEL --threads 1 --scenario shared --strategies paged --kv-types f16 {LOAD} --json",
    "bench serve": f"--url URL --vs-url URL --ignore-eos --warmup 0 {LOAD} --json -"}


@functools.cache
def files():
    paths = {name: os.path.join(cli.HOME.name, name.lower()) for name in ("MODEL", "TRACE", "OUT")}
    gguf.write(paths["MODEL"], {"time": '<tool_call>\n{"name": "clock", "arguments": {}}\n</tool_call>',
                                "": "Good morning to you."}, "<tool_call>")
    pathlib.Path(paths["TRACE"]).write_text("".join(
        json.dumps({"timestamp": i, "input_length": 600, "output_length": 4, "hash_ids": [1, 2 + i]}) + "\n" for i in range(3)))
    return paths


def run(words, variables=None, **more):
    return cli.kvasir(*({**files(), **more}.get(word, word) for word in words.split()),
                      env=cli.clean_environment(**(variables or {})))


def serve(*options):
    return Server(files()["MODEL"], "--threads", 1, "--ctx", 2048, "--served-model-name", "m", "--temp", 0, *options)


def observe_commands(command="kvasir", parent_text=""):
    text = run(command.removeprefix("kvasir") + " --help").stdout.decode()
    if text in ("", parent_text):  # The last word is no command.
        return {}
    surface = {command: options_in_help(text)}
    for name in sorted(commands_in_help(text)):
        if below := observe_commands(f"{command} {name}", text):
            surface[command].add(name)
            surface |= below
    return surface


def accepts(command, *settings):
    """Asks through a settings file, whose values are checked before anything runs, and before the unknown option."""
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(f"[{command}]\n" + "".join(f"{option.lstrip('-')} = {value}\n" for option, value in settings))
        file.flush()
        return b"--the-end" in run(f"{command} --config {file.name} --the-end").stderr


def observe_values():
    """One start tries a value for each option of a command. Only after a refusal are they tried one by one."""
    options, surface = {}, {f"values of {name}": set() for name in VALUES}
    for name, values in VALUES.items():
        command, option = name.rsplit(" ", 1)
        options.setdefault(command, []).append([(option, value) for value in values.split()])
    for command, columns in options.items():
        for row in itertools.zip_longest(*columns):
            settings = list(filter(None, row))
            for option, value in settings if accepts(command, *settings) else [each for each in settings if accepts(command, each)]:
                surface[f"values of {command} {option}"].add(value)
    return surface


def observe_requests(server):
    surface = {}
    for path, requests in PROTOCOLS.items():
        usage = {"stream_options": {"include_usage": True}} if "completions" in path else {}
        for name, more in {"": {}, " stream": {"stream": True, **usage}}.items():
            surface[f"POST {path}{name}"] = set().union(*(
                surface_of_reply(*server.request("POST", path, {**body, **more, "kvasir": True})) for body in requests))
        surface[f"POST {path} error"] = surface_of_reply(*server.request("POST", path, {}))
        # A field that the server does not know is ignored, so a wrong value shows which ones it reads.
        surface[f"POST {path} reads"] = {field for field in REQUEST_FIELDS
                                         if server.request("POST", path, {**requests[0], field: [[None]]})[0] == 400}
    for path, body in OTHER_REQUESTS:
        method = "GET" if body is None else "POST"
        surface.setdefault(f"{method} {path}", set()).update(surface_of_reply(*server.request(method, path, body)))
    return surface


def has_own_list(router):
    """Until a router knows the models, it may pass the question on. That reply has the headers of a server."""
    _, headers, body = router.request("GET", "/v1/models")
    return body.get("data") and "X-Kvasir-Pending-Ms" not in headers


def observe_servers():
    with tempfile.TemporaryDirectory() as disk, Node() as node, serve(
            "--kv-show-text", "--log-json", "--kv-disk", disk, "--kv-remote", f"node://127.0.0.1:{node.port}") as server:
        surface = observe_requests(server) | surface_ollama.observe(server)
        surface["metrics"] = surface_of_metrics(server.request("GET", "/metrics")[2])
        unread = {"role": "user", "content": [{"type": "file", "file": {"file_id": "file-1"}}]}
        server.chat([unread, {"role": "user", "content": "Hi"}], max_tokens=1)
        wait_until(lambda: "omitted" in server.log_text(), "the log line of an unread file")
        surface["log"] = surface_of_log(server.log_lines())
        surface["node metrics"] = surface_of_metrics(node.get("/metrics"))
        with Router(server.url) as router:
            wait_until(lambda: has_own_list(router), "the router's list of models")
            for method, path, body in [("POST", "/v1/chat/completions", {"messages": TALK}), ("GET", "/v1/models", None),
                                       ("GET", "/health", None), ("GET", "/", None), ("GET", "/ready", None),
                                       ("GET", "/version", None), ("GET", "/servers", None), ("GET", "/v1/requests", None),
                                       ("GET", "/api/tags", None), ("POST", "/api/show", {"model": "m"}),
                                       ("POST", "/api/chat", {"model": "m", "messages": TALK, "stream": False})]:
                surface[f"router {method} {path}"] = surface_of_reply(*router.request(method, path, body))
            surface["router metrics"] = surface_of_metrics(router.request("GET", "/metrics")[2])
        for command, options in REPORTS.items():
            done = run(f"{command} {options}", URL=server.url)
            assert done.returncode == 0, f"{command}: {done.stderr.decode()}"
            surface[f"output of {command}"] = paths_in(json.loads(done.stdout))
    return surface


def observe_states():
    """A model with recurrent layers has more metrics and fields. It is also its own draft model."""
    model = tiny_models.hybrid_path("lfm2")
    with Server(model, "--threads", 1, "--ctx", 256, "--draft", model) as server:
        replies = [server.request("POST", "/v1/completions", {"prompt": prompt, "max_tokens": 2, "kvasir": True})
                   for prompt in ("abcd" * 20, "abcd" * 6 + "e" * 20)]
        # A request is counted after its reply.
        wait_until(lambda: "request_success_total{" in server.request("GET", "/metrics")[2], "the count of a request")
        return {"states: POST /v1/completions": surface_of_reply(*replies[1]),
                "states: GET /v1/kv": surface_of_reply(*server.request("GET", "/v1/kv")),
                "states: metrics": surface_of_metrics(server.request("GET", "/metrics")[2])}


def observe_list():
    with tempfile.TemporaryDirectory() as models:
        run(f"inspect {tiny_models.family_path('llama')}:Q8_0 --models-dir {models}")
        pathlib.Path(models, "kv", "1" * 64).mkdir(parents=True)
        pathlib.Path(models, "kv", "1" * 64, "2" * 64).write_bytes(bytes(4096))
        return paths_in(json.loads(run(f"list --json --models-dir {models} --kv-disk {models}/kv", {"HF_HOME": models}).stdout))


@functools.cache
def observe():
    surface = {"version": {run("--version").stdout.decode().strip()}, **observe_commands(), **observe_servers(),
               **observe_states(), **surface_features.observe(), "output of list": observe_list(), **observe_values()}
    return {group: sorted(items) for group, items in surface.items()}


class SurfaceTest(unittest.TestCase):
    def test_nothing_of_an_earlier_release_is_missing(self):
        for release, record in records("surface").items():
            for group in record.keys() - {"version"}:
                with self.subTest(release=release, group=group):
                    self.assertEqual(set(record[group]) - set(observe().get(group, ())), set())

    def test_a_wrong_option_or_value_would_be_noticed(self):
        self.assertFalse(accepts("serve", ("--no-such-option", 1)))
        self.assertFalse(accepts("serve", ("--kv-type", "int8"), ("--kv-evict", "fifo"), ("--isa", "scalar")))

    def test_wrapped_help_is_read_without_its_descriptions(self):
        text = ("Usual:\n  -c,--ctx N        As long as\n                    --other allows\n  -t, --temp,\n"
                "    --temperature X\nMore:\n  serve             Serves a\n                    model\n  kvasir run a\n")
        self.assertEqual(options_in_help(text), {"-c", "--ctx", "-t", "--temp", "--temperature"})
        self.assertEqual(commands_in_help(text), {"serve"})

    def test_the_version_is_not_that_of_an_earlier_release(self):
        for record in records("surface").values():
            self.assertNotEqual(observe()["version"], record["version"])


class OldFilesTest(unittest.TestCase):
    def test_a_configuration_file_with_retired_settings_opens(self):
        settings = pathlib.Path(cli.HOME.name, "old.ini")
        settings.write_text("head-sketch = true\nkv_evict = s3fifo\nany-model = true\n[serve]\nkv-adapt = on\n"
                            "[model a]\nstep-stretch = 9\nkv-evict = adaptive\n")
        command = "logits MODEL --threads 1 --ctx 256 --tokens 1,2"
        done = run(f"{command} --config {settings}")
        self.assertEqual((done.returncode, done.stdout), (0, run(command).stdout))
        self.assertEqual(re.findall(r"old\.ini:(\d): (\S+) (?:has no effect|means gdsf)", done.stderr.decode()),
                         [("1", "head-sketch"), ("2", "s3fifo"), ("3", "any-model"), ("5", "kv-adapt"), ("7", "step-stretch"),
                          ("8", "adaptive")])

    def test_the_token_that_ends_a_message_ends_an_answer(self):
        path = os.path.join(cli.HOME.name, "eom.gguf")
        answers = {"": ["I call a tool.", {"control": "<|observation|>"}, "This is past the end."]}
        token = gguf.Script(answers).tokens.index("<|observation|>")
        for eom, text in ((token, "I call a tool."), (10**6, "I call a tool.This is past the end.")):
            gguf.write(path, answers, more_fields=[gguf.field("tokenizer.ggml.eom_token_id", gguf.U32, eom)])
            self.assertEqual(json.loads(run(f"run {path} --threads 1 --ctx 256 -p x --json").stdout)["text"], text)


if __name__ == "__main__":
    unittest.main()
