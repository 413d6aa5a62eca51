"""Observes the surface of Ollama's API."""

import json

from harness import Server
from surface_names import paths_in, surface_of_reply

TOOLS = [{"type": "function", "function": {"name": "clock", "parameters": {"type": "object"}}}]
PROMPTS = {  # Path: a plain request, and requests with other kinds of replies.
    "/api/chat": ({"messages": [{"role": "user", "content": "Hello"}], "logprobs": True, "top_logprobs": 1},
                  {"messages": [{"role": "user", "content": "What time is it?"}], "tools": TOOLS}, {}),
    "/api/generate": ({"prompt": "Hello", "logprobs": True, "top_logprobs": 1},
                      {"prompt": "Hello", "raw": True, "options": {"num_predict": 2}}, {})}
EMBEDDINGS = {"/api/embed": {"input": "a"}, "/api/embeddings": {"prompt": "a"}}
FIELDS = """model messages tools prompt system suffix images context raw input dimensions options format think stream truncate
    logprobs top_logprobs kvasir return_progress cache_salt no_store priority timeout_s chat_template_kwargs template""".split()
OPTIONS = """num_predict temperature top_k top_p min_p typical_p seed stop repeat_penalty repeat_last_n presence_penalty
    frequency_penalty""".split()


def ask(server: Server, path: str, body: dict[str, object] | None = None) -> set[str]:
    status, headers, reply = server.request("GET" if body is None else "POST", path, body and {"model": "m", **body})
    names = surface_of_reply(status, headers, reply) | {headers["Content-Type"]}
    return names.union(*map(paths_in, map(json.loads, reply.splitlines()))) if isinstance(reply, str) else names


def observe(server: Server) -> dict[str, set[str]]:
    """The server has the scripted model of surface_test.py, under the name m."""
    surface = {f"GET {path}": ask(server, path) for path in ("/api/tags", "/api/ps", "/api/version")}
    for path, bodies in {**PROMPTS, **{path: [body] for path, body in EMBEDDINGS.items()}, "/api/show": [{}], "/api/pull": [{}]}.items():
        surface[f"POST {path}"] = set().union(*(ask(server, path, {**body, "stream": False}) for body in bodies))
        surface[f"POST {path} error"] = ask(server, path, {"model": ""})
        if path in (*PROMPTS, "/api/pull"):
            surface[f"POST {path} stream"] = set().union(*(ask(server, path, {"model": "m", **body}) for body in bodies))
    for path, body in ({path: bodies[0] for path, bodies in PROMPTS.items()} | EMBEDDINGS).items():
        wrong = {field: {field: [[None]]} for field in FIELDS}
        if path in PROMPTS:
            wrong |= {f"options.{name}": {"options": {name: [[None]]}} for name in OPTIONS}
        surface[f"POST {path} reads"] = {name for name, fields in wrong.items() if "status 400" in ask(server, path, body | fields)}
    return surface
