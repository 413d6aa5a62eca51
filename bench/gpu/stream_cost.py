#!/usr/bin/env python3
"""What a streamed token costs a server's processors, with a model that computes almost nothing. It needs no GPU.

Each PROGRAM is a kvasir. They take turns, so that their figures can be compared.
"""
import argparse
import collections
import contextlib
import pathlib
import statistics
import tempfile

import random_model
import model_shapes
import streams

TINY = model_shapes.Llama(layers=1, width=32, heads=1, kv_heads=1, head=32, ffn=32, tokens=512)
TOKENS = 200
PROTOCOLS = {"chat": ("/v1/chat/completions", "max_tokens"), "messages": ("/v1/messages", "max_tokens"),
             "responses": ("/v1/responses", "max_output_tokens"), "ollama": ("/api/chat", "options")}


def body(protocol: str, number: int) -> dict[str, object]:
    messages = [{"role": "user", "content": f"{number} {number * number}"}]
    limit = {"num_predict": TOKENS, "temperature": 0} if protocol == "ollama" else TOKENS
    asked = {"input": messages, "store": False} if protocol == "responses" else {"messages": messages}
    return {"model": "tiny", "temperature": 0, PROTOCOLS[protocol][1]: limit, **asked}


def measure(program: pathlib.Path, model: pathlib.Path, options: argparse.Namespace) -> tuple[float, float]:
    """Microseconds of the front process for an event, and events a second."""
    serve = [program, "serve", model, "--max-batch", options.streams, "--ctx", 256, "--kv-disk", "off", "--speculate", "off",
             "--threads", 1]
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(streams.started([*serve, "--sleep-idle-seconds", 600] if options.through == "parent" else serve))
        if options.through == "router":
            server = stack.enter_context(streams.started([program, "route", f"http://127.0.0.1:{server.port}"]))
        path, bodies = PROTOCOLS[options.protocol][0], [body(options.protocol, i) for i in range(options.requests)]
        streams.answers(server, path, bodies[:1], 1)
        before = server.processor_s()
        done, seconds = streams.answers(server, path, bodies, options.streams)
        events = sum(answer.events for answer in done)
        return (server.processor_s() - before) * 1e6 / events, events / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="+", type=pathlib.Path, metavar="PROGRAM")
    parser.add_argument("--streams", type=int, default=500)
    parser.add_argument("--requests", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--protocol", choices=PROTOCOLS, default="chat")
    parser.add_argument("--through", choices=("router", "parent"), help="measure this process in front of the server")
    options = parser.parse_args()
    samples = collections.defaultdict(list)
    with tempfile.TemporaryDirectory() as folder:
        model = pathlib.Path(folder, "tiny.gguf")
        random_model.write(TINY, "Q8_0", model)
        for _ in range(options.rounds):
            for program in options.programs:
                samples[program].append(measure(program, model, options))
    for program, found in samples.items():
        costs, rates = zip(*found)
        print(f"{program}: {statistics.median(costs):.1f} us a token ({min(costs):.1f} to {max(costs):.1f}), "
              f"{statistics.median(rates):,.0f} tokens/s")


if __name__ == "__main__":
    main()
