"""Observes the part of the surface that needs a special model, a key file or a sequence of requests."""

import gzip
import json
import pathlib
import urllib.request
from typing import Any

import adapter_kv_test
import identities_test
import libraries_test
import prompts_test
import tiny_models
from harness import Node, Router, Server, Stream, bearer, cli, decision_folders, free_port, image_folder, vector_folders, wait_until
from memory_bucket import bucket_store
from surface_names import paths_in, surface_of_log, surface_of_metrics, surface_of_reply
from stores import gateway

Surface = dict[str, set[str]]
SMALL = ("--threads", 1, "--ctx", 512, "--kv-memory", "16M")
TALK = {"messages": [{"role": "user", "content": "Hello"}], "max_tokens": 2}
REQUESTS = {"/v1/chat/completions": TALK, "/v1/messages": TALK, "/v1/completions": {"prompt": "Hello", "max_tokens": 2},
            "/v1/responses": {"input": "Hello", "max_output_tokens": 2}, "/infill": {"input_prefix": "a", "n_predict": 2}}
# A wrong value of these fields need not be an error. A valid one is honoured unless `ignored_fields` lists it.
FIELDS = {"n_predict": 2, "truncate_prompt_tokens": 4, "typical_p": 0.5, "top_n_sigma": 1, "xtc_probability": 0.5,
          "xtc_threshold": 0.2, "dry_multiplier": 1, "dry_base": 2, "dry_allowed_length": 3, "dry_penalty_last_n": 8,
          "dry_sequence_breakers": ["a"], "repeat_last_n": 8, "return_progress": True, "enable_thinking": False,
          "thinking_budget": 1, "thinking_token_budget": 1, "thinking_budget_tokens": 1, "reasoning_budget": 1,
          "reasoning_budget_tokens": 1, "suffix": "b", "input_suffix": "b", "input_extra": [{"filename": "f", "text": "c"}],
          "seed": 1, "top_k": 2, "min_p": 0.1, "min_tokens": 1, "ignore_eos": True, "logit_bias": [["a", 1]], "stop": ["a"],
          "presence_penalty": 1, "frequency_penalty": 1, "repetition_penalty": 2, "guided_regex": "a+",
          "guided_choice": ["a"], "cache_salt": "a", "no_store": True, "template_date": "2020-02-29",
          "add_special_tokens": False, "no_such_field": 1}
RERANK_FIELDS = ("query", "documents", "top_n", "instruction", "truncate_prompt_tokens", "return_documents",
                 "use_activation", "raw_scores", "return_text", "truncate", "max_tokens_per_doc", "max_tokens_per_query",
                 "max_chunks_per_doc", "rank_fields", "top_k", "truncation_side", "truncation_direction")
EMBEDDING_FIELDS = ("add_special_tokens", "dimensions", "encoding_format", "prompt_name", "truncate_prompt_tokens", "priority",
                    "input_type", "task", "normalize", "use_activation", "parse_special", "truncate", "truncation_side")
CLASSIFY_FIELDS = ("add_special_tokens", "use_activation", "truncate_prompt_tokens")
GATEWAY_COMMANDS = ("HELLO 2", "PING", "ECHO a", "INFO", "SELECT 0", "CLIENT SETNAME a", "CLIENT SETINFO LIB-NAME a", "SET a b",
                    "SET a b EX 100", "SET a b PX 100000", "GET a", "EXISTS a b", "DEL a b", "UNLINK a", "QUIT")


def ask(server: Server, path: str, body: Any = None, headers: dict[str, str] | None = None) -> set[str]:
    reply = server.request("GET" if body is None else "POST", path, body, headers)
    assert reply[0] == 200, (path, reply[2])
    return surface_of_metrics(reply[2]) if path.startswith("/metrics") else surface_of_reply(*reply)


def honours(server: Server, path: str, field: str) -> bool:
    status, _, reply = server.request("POST", path, {**REQUESTS[path], field: FIELDS[field], "kvasir": True})
    return status == 200 and all(entry["field"] != field for entry in reply["kvasir"].get("ignored_fields", ()))


def observe_requests() -> Surface:
    with Server(tiny_models.chat_path(), *SMALL) as server:
        surface = {"POST /infill": ask(server, "/infill", {**REQUESTS["/infill"], "no_such_field": 1}),
                   "POST /infill stream": ask(server, "/infill", {**REQUESTS["/infill"], "stream": True})}
        for path, body in REQUESTS.items():
            surface[f"POST {path} honours"] = {field for field in FIELDS if honours(server, path, field)}
            assert "no_such_field" not in surface[f"POST {path} honours"]
            names = ask(server, path, {**body, "stream": True, "return_progress": True, "no_store": True})
            surface[f"POST {path} progress"] = {name for name in names if "prompt_progress" in name}
        surface["the flex tier"] = {path for path, body in REQUESTS.items()
                                    if server.post(path, {**body, "service_tier": "flex"}).get("service_tier") == "flex"}
        stored = server.post("/v1/responses", REQUESTS["/v1/responses"])["id"]
        for method, outcome in (("GET", ""), ("DELETE", ""), ("GET", " error")):
            reply = server.request(method, f"/v1/responses/{stored}")
            surface[f"{method} /v1/responses/ID{outcome}"] = surface_of_reply(*reply)
        earlier = image_folder.messages(["a", [8, 8]])
        unseen = ask(server, "/v1/chat/completions", {**TALK, "messages": earlier + TALK["messages"], "kvasir": True})
        surface["omitted attachments"] = {name for name in unseen if "omitted" in name}
        surface["anthropic: GET /v1/models"] = ask(server, "/v1/models", None, {"anthropic-version": "2023-06-01"})
        compressed = ask(server, "/v1/chat/completions", gzip.compress(json.dumps(TALK).encode()), {"Content-Encoding": "gzip"})
        surface["a body in gzip"] = compressed & {"choices"}
    return surface


def observe_reranking() -> Surface:
    body = {"query": "a", "documents": ["b", "c"]}
    model = vector_folders.write(vector_folders.RERANKERS["causal"], pathlib.Path(cli.HOME.name, "reranker"))
    with Server(model, *SMALL) as server:
        return {**{f"POST {path}": ask(server, path, body)
                   for path in ("/v1/rerank", "/v2/rerank", "/rerank", "/v1/reranking", "/reranking")},
                "POST /rerank texts": ask(server, "/rerank", {"query": "a", "texts": ["b"], "return_text": True}),
                "POST /rerank reads": {field for field in RERANK_FIELDS
                                       if server.request("POST", "/rerank", {**body, field: [[None]]})[0] == 400}}


def observe_encoders() -> Surface:
    surface = {}
    for name, path, fields in (("bert", "/v1/embeddings", EMBEDDING_FIELDS), ("mpnet classifier", "/classify", CLASSIFY_FIELDS)):
        with Server(tiny_models.encoder_path(name), "--threads", 1) as server:
            surface[f"encoder: POST {path}"] = ask(server, path, {"input": "a"})
            surface[f"encoder: POST {path} reads"] = {field for field in fields
                                                      if server.request("POST", path, {"input": "a", field: [[None]]})[0] == 400}
            surface[f"encoder: GET /v1/models of {name}"] = ask(server, "/v1/models")
            if name == "bert":
                surface |= {"encoder: POST /embed": ask(server, "/embed", {"inputs": "a"}), "encoder: GET /info": ask(server, "/info")}
    return surface


def observe_running_request_and_bucket() -> Surface:
    options = ("--threads", 1, "--kv-memory", "16M", "--isa", "scalar")
    with bucket_store({}) as (bucket, _), Server(tiny_models.chat_path(), *options, *bucket) as server:
        surface = {"bucket: GET /health": ask(server, "/health"),
                   "bucket: metrics": {name for name in ask(server, "/metrics") if name.startswith("kvasir_bucket")}}
        with Stream(server, "/v1/completions", {"prompt": "a", "max_tokens": 60000, "no_store": True}) as endless:
            endless.open()
            next(endless.events())
            return surface | {"GET /v1/requests": ask(server, "/v1/requests"),
                              "output of ps": paths_in(json.loads(cli.kvasir("ps", "--url", server.url, "--json").stdout))}


def observe_decisions() -> Surface:
    model = vector_folders.write(decision_folders.MODELS["llama"], pathlib.Path(cli.HOME.name, "decider"))
    questions = [{"type": "predicate", "name": "a", "instructions": "Is it?"},
                 {"type": "choice", "instructions": "Which?", "choices": [{"value": "a"}, {"value": "b"}]},
                 {"type": "score", "instructions": "How much?", "levels": [{"label": "a"}, {"label": "b"}]}]
    with Server(model, *SMALL) as server:
        return {"POST /v1/decisions": ask(server, "/v1/decisions", {"input": "a", "questions": questions}),
                "POST /v1/systemone": ask(server, "/v1/systemone", {"state": "a", "questions": decision_folders.QUESTIONS})}


def observe_gateway() -> Surface:
    port = free_port()
    with Node() as node, gateway([f"node://127.0.0.1:{node.port}"], "--metrics-port", str(port)) as send:
        commands = {words for words in GATEWAY_COMMANDS if not str(send(words.split())).startswith("-")}
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=300) as page:
            return {"gateway commands": commands, "gateway metrics": surface_of_metrics(page.read().decode())}


def observe_several_nodes() -> Surface:
    with Node() as one, Node() as other, Server(
            tiny_models.chat_path(), *SMALL, "--kv-remote", f"node://127.0.0.1:{one.port},node://127.0.0.1:{other.port}") as server:
        return {"several nodes: metrics": wait_until(lambda: {name for name in ask(server, "/metrics") if name.endswith("{node}")}, "the nodes")}


def observe_images() -> Surface:
    body = {"messages": image_folder.messages(["a", [8, 8]]), "max_tokens": 1, "kvasir": True}
    with Server(tiny_models.vision_path("qwen3_vl"), *SMALL) as server:
        names = ask(server, "/v1/chat/completions", body)
        return {"images": {name for name in names if "image" in name}}


def observe_adapters_and_savings() -> Surface:
    body = {"model": "activated", "prompt": adapter_kv_test.PROMPT, "max_tokens": 1, "kvasir": True}
    with adapter_kv_test.serve("gguf") as server:
        names = ask(server, "/v1/completions", body, {"User-Agent": "observer"})
        wait_until(lambda: server.request("GET", "/v1/requests")[2]["recent"], "the count of the request")
        return {"adapters: POST /v1/completions": {name for name in names if "adapter" in name},
                **{f"adapters: GET {path}": ask(server, path) for path in ("/v1/models", "/lora-adapters", "/v1/requests")}}


def observe_keys() -> Surface:
    file, key = pathlib.Path(cli.HOME.name, "named.keys"), bearer("sk-alice")
    file.write_text('"sk-alice" name=alice max-requests=4 tokens-per-minute=20000 computed-tokens-per-minute=20000\n')
    options, surface = ("--api-key-file", file, "--log-json"), {}
    ports = {"server": free_port(), "router": free_port()}
    with (Server(tiny_models.chat_path(), *SMALL, *options, "--metrics-port", ports["server"]) as server,
          Router(server.url, *options, "--metrics-port", ports["router"]) as router):
        for name, process in (("server", server), ("router", router)):
            wait_until(lambda: process.request("GET", "/ready")[0] == 200, f"the {name}")
            names = ask(process, "/v1/chat/completions", TALK, {**key, "X-Request-Id": "observed"})
            lines = wait_until(lambda: [line for line in process.log_lines() if '"observed"' in line], "the log")
            with urllib.request.urlopen(f"http://127.0.0.1:{ports[name]}/metrics", timeout=300) as page:
                names |= surface_of_metrics(page.read().decode())
            surface[f"keys: {name}"] = {each for each in names if any(word in each for word in ("_key_", "ratelimit", "files"))}
            surface[f"keys: {name} log"] = surface_of_log(lines)
    return surface


def observe_prompts_and_admins() -> Surface:
    with prompts_test.serving(prompts_test.FILES) as server:
        wait_until(lambda: "the prompt handbook is ready" in server.log_text(), "the prefill")
        surface = {"prompts: GET /v1/models": ask(server, "/v1/models", None, bearer(prompts_test.MEMBER))}
    with identities_test.serve(identities_test.FILE) as server:
        body = {"key": "dave", "all_salts": True}
        return surface | {"admins: POST /v1/kv/clear": ask(server, "/v1/kv/clear", body, bearer(identities_test.ADMIN))}


def observe_library() -> Surface:
    with libraries_test.documents() as folder, libraries_test.serve(folder, "plain") as server:
        libraries_test.await_documents(server)
        paths = ("/v1/documents?model=documents", "/v1/documents?model=documents/leave.txt", "/v1/documents?model=documents&limit=1&search=leave")
        return {**{f"library: GET {path}": ask(server, path) for path in paths},
                "library: metrics": {name for name in ask(server, "/metrics") if name.startswith("kvasir_prompt_")}}


def observe_several_models() -> Surface:
    with Server(tiny_models.chat_path(), tiny_models.chat_path(32), *SMALL) as server:
        ask(server, "/v1/chat/completions", TALK)
        surface = {f"several models: GET {path}": ask(server, path) for path in ("/v1/models", "/health", "/ready")}
        for path in ("/metrics", "/metrics?model=chat_64"):
            surface[f"several models: GET {path}"] = {name for name in ask(server, path)
                                                      if name.startswith(("kvasir_model", "kvasir_engine_prompt_tokens"))}
    return surface


def observe_commands() -> Surface:
    model = tiny_models.mtp_path("glm4_moe")
    reports = {"bench model --guessing": "-p 16 -r 1 --json", "logits --guesses 1": "--ctx 256 --tokens 3,4,5 --positions 1"}
    surface = {f"output of {command}": paths_in(json.loads(
        cli.kvasir(*command.split(), model, "--threads", "1", *options.split()).stdout)) for command, options in reports.items()}
    others = ("help", "help serve", "version", "show --help", "manual", "completion bash", "completion zsh")
    return surface | {"other commands": {words for words in others if cli.kvasir(*words.split()).returncode == 0}}


def observe() -> Surface:
    return (observe_requests() | observe_reranking() | observe_images() | observe_keys() | observe_several_models()
            | observe_commands() | observe_encoders() | observe_decisions() | observe_gateway()
            | observe_running_request_and_bucket() | observe_adapters_and_savings() | observe_several_nodes()
            | observe_prompts_and_admins() | observe_library())
