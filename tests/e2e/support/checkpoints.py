"""A model with recurrent layers, and its checkpoints on disk."""

from cli_harness import wait_until

MARK = {"cache_control": {"type": "ephemeral"}}


def reused(server, protocol, messages, **fields):
    """The tokens of the prompt that were not computed."""
    if protocol == "chat":
        return server.chat(messages, max_tokens=2, **fields)["usage"]["prompt_tokens_details"]["cached_tokens"]
    if protocol == "messages":
        return server.post("/v1/messages", {"messages": messages, "max_tokens": 2, **fields})["usage"]["cache_read_input_tokens"]
    reply = server.post("/v1/responses", {"input": messages, "max_output_tokens": 16, **fields})
    return reply["usage"]["input_tokens_details"]["cached_tokens"]


def wait_for_disk(server):
    """A request without output ends when the stores have all that is under way, or else counts as late."""
    def is_in_time():
        late = server.metrics()["kvasir_store_late_saves_total"]
        server.complete([5], max_tokens=0)
        return server.metrics()["kvasir_store_late_saves_total"] == late
    wait_until(is_in_time, "the disk")
