"""Random conversations in three protocols, for together.py."""

import base64
import collections
import http.client
import json
import os
import random
import re
import time

from support.models.image_folder import picture

CHAT, MESSAGES, RESPONSES = "/v1/chat/completions", "/v1/messages", "/v1/responses"
KEYS, STRANGER = ["sk-first-1", "sk-second-2", "sk-third-3"], "sk-stranger-4"
CONTEXT = 1536
SCHEMA = {"type": "object", "required": ["n", "s"], "additionalProperties": False,
          "properties": {"n": {"enum": [1, 22, 333]}, "s": {"type": "string", "pattern": "^[a-z]{4,9}$"}}}
WORDS = "time year people way day man thing life child world school state group hand part place case week".split()
IN_FLIGHT = set()  # The connections of all calls that have not returned.


def call(port, path, body=None, key=None, method=None, leave_after=None, timeout=90):
    """Returns the status and the JSON, text or list of events. Status 0 is a broken connection or a hang."""
    link = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)
    deadline = time.time() + timeout
    IN_FLIGHT.add(link)
    try:
        link.request(method or ("GET" if body is None else "POST"), path, None if body is None else json.dumps(body),
                     {"Content-Type": "application/json", **({"Authorization": f"Bearer {key}"} if key else {})})
        reply = link.getresponse()
        if "event-stream" not in reply.getheader("Content-Type", ""):
            text = reply.read().decode()
            return reply.status, json.loads(text) if text[:1] == "{" else text
        events = []
        for line in reply:
            if line.startswith(b"data: {"):
                events.append(json.loads(line[6:]))
            if len(events) == leave_after:
                break
            if time.time() > deadline:
                return 0, "the stream does not end"
        return reply.status, events
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)
    finally:
        link.close()
        IN_FLIGHT.remove(link)


# Conversations. A history is a list of ("user", parts), ("assistant", answer) and ("tool", parts); a part is a text or a picture's size.

def content_of(path, parts):
    def one(part):
        if isinstance(part, str):
            return {"type": "input_text" if path == RESPONSES else "text", "text": part}
        data = base64.b64encode(picture(*part)).decode()
        url = "data:image/png;base64," + data
        return {CHAT: {"type": "image_url", "image_url": {"url": url}}, RESPONSES: {"type": "input_image", "image_url": url},
                MESSAGES: {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": data}}}[path]
    return [one(part) for part in parts]


def items_of(path, history, call_id="call_1"):
    for role, value in history:
        if role == "user":
            yield {"role": role, "content": content_of(path, value)}
        elif role == "tool":
            content = content_of(path, value)
            yield {CHAT: {"role": role, "tool_call_id": call_id, "content": content},
                   RESPONSES: {"type": "function_call_output", "call_id": call_id, "output": content},
                   MESSAGES: {"role": "user", "content": [{"type": "tool_result", "tool_use_id": call_id, "content": content}]}}[path]
        else:
            text, thoughts, called = value["text"], value["thoughts"], value["arguments"].rstrip().endswith("}")
            function = {"name": "log", "arguments": value["arguments"]}
            if path == CHAT:
                yield {"role": role, "content": text, "reasoning_content": thoughts,
                       "tool_calls": [{"id": call_id, "type": "function", "function": function}] if called else None}
            elif path == RESPONSES:
                yield {"type": "function_call", "call_id": call_id, **function} if called else {"role": role, "content": text}
            else:
                last = {"type": "tool_use", "id": call_id, "name": "log", "input": json.loads(value["arguments"])} if called else {"type": "text", "text": text}
                yield {"role": role, "content": [{"type": "thinking", "thinking": thoughts, "signature": ""}] * bool(thoughts) + [last]}


def fields_of(path, rng, has_tools):
    body = {"seed": rng.randrange(1 << 30), "temperature": rng.choice([0, 1, 1, 1]), "stream": rng.random() < 0.6, "min_p": 0}
    limit = rng.choice([1, 16, 40, 90])
    if rng.random() < 0.5:
        body |= {"chat_template_kwargs": {"enable_thinking": True}, "thinking_budget_tokens": rng.choice([0, 7, 30])}
    if has_tools:
        function = {"name": "log", "parameters": SCHEMA}
        body["tools"] = [{CHAT: {"type": "function", "function": function}, RESPONSES: {"type": "function", **function},
                          MESSAGES: {"name": "log", "input_schema": SCHEMA}}[path]]
    if has_tools and rng.random() < 0.5:
        body["tool_choice"], limit = {"type": "any", "disable_parallel_tool_use": True} if path == MESSAGES else "required", 130
    elif rng.random() < 0.2:
        body["json_schema"] = SCHEMA
    elif rng.random() < 0.3 and path != RESPONSES:
        body["stop" if path == CHAT else "stop_sequences"] = [rng.choice("abcdefg"), "xy", "  "]
    if rng.random() < 0.4:
        body |= rng.choice([{"frequency_penalty": 0.7}, {"repetition_penalty": 1.3}, {"dry_multiplier": 0.8}, {"priority": -3}])
    if path == CHAT:
        body |= {"n": rng.choice([1, 1, 1, 3]), "logprobs": True, "top_logprobs": rng.choice([0, 2]), "no_store": rng.random() < 0.08,
                 "stream_options": {"include_usage": True} if body["stream"] else None}
    return body | {"max_output_tokens" if path == RESPONSES else "max_tokens": limit}


def digest(path, status, reply):
    """What must be equal between two servers, and the reply's ids."""
    events = reply if isinstance(reply, list) else [reply]
    errors = [e for e in events if status != 200 or e.get("error") or e.get("type") == "error"]
    if errors or not events:
        return {"error": re.sub(r"resp_\w+", "ID", f"{status} {errors[:1]}")[:260]}, {}
    answers = collections.defaultdict(lambda: {"text": "", "thoughts": "", "arguments": "", "logprobs": [], "end": []})
    usage, ids, first = {}, {}, answers[0]
    for event in events:
        whole = event.get("response") or event.get("message") or event
        usage |= whole.get("usage") or {}
        if "id" in whole and ids.setdefault("id", whole["id"]) != whole["id"]:
            return {"error": "the id changes within a stream"}, {}
        for choice in event.get("choices", []):
            answer, part = answers[choice["index"]], choice.get("delta") or choice.get("message") or {}
            answer["text"] += part.get("content") or ""
            answer["thoughts"] += part.get("reasoning_content") or ""
            answer["arguments"] += "".join(c["function"].get("arguments", "") for c in part.get("tool_calls") or [])
            answer["logprobs"] += (choice.get("logprobs") or {}).get("content") or []
            answer["end"] += filter(None, [choice.get("finish_reason")])
        if path == MESSAGES:
            for part in [*event.get("content", []), event.get("delta", {}), event]:
                first["text"] += part.get("text", "")
                first["thoughts"] += part.get("thinking", "")
                first["arguments"] += json.dumps(part["input"]) if "input" in part else part.get("partial_json", "")
                first["end"] += filter(None, [part.get("stop_reason")])
        elif path == RESPONSES:
            first["deltas"] = first.get("deltas", "") + event.get("delta", "")
            for item in whole.get("output", []):
                first["thoughts" if item["type"] == "reasoning" else "text"] += "".join(part["text"] for part in item.get("content") or [])
                first["arguments"] += item.get("arguments", "")
                ids["call_id"] = item.get("call_id", "call_1")
            first["end"] += {whole.get("status")} & {"completed", "incomplete"}
    numbers = [event["sequence_number"] for event in events if "sequence_number" in event]
    prompt = sum(usage.get(name) or 0 for name in ("prompt_tokens", "input_tokens", "cache_read_input_tokens", "cache_creation_input_tokens"))
    return {"answers": dict(sorted(answers.items())), "in_order": numbers == list(range(len(numbers))), "prompt": prompt,
            "generated": usage.get("completion_tokens", usage.get("output_tokens"))}, ids


def meddle(port, path, body, key, ids, rng, counts):
    """Requests beside a conversation, which must not change it. Returns a complaint, if any."""
    scope = {"model": body["model"].split("-")[0], "cache_salt": body["cache_salt"]}  # A clear must name an adapter's base.
    kind, status, reply = rng.choice(["cancel", "cancel", "pin", "clear", "stranger", "stranger", "rest", "rest"]), 200, None
    if kind == "cancel":
        status, reply = call(port, path, body | {"stream": True, "seed": 1}, key, leave_after=rng.randrange(1, 6))
    elif kind == "pin" and path == CHAT:
        status, reply = call(port, "/v1/kv/pin", body | {"stream": None, "stream_options": None, "ttl_s": rng.choice([1, 600])}, key)
    elif kind == "clear" and path != RESPONSES:
        status, reply = call(port, "/v1/kv/clear", scope, key)
    elif kind == "stranger" and path == CHAT:
        status, reply = call(port, "/v1/kv/find", body | {"stream": None, "stream_options": None}, STRANGER)
        if status == 200 and any(reply["cached_tokens"].values()):
            return "another key finds the prompt"
    elif kind == "stranger" and path == RESPONSES:
        status, reply = call(port, f"{RESPONSES}/{ids['id']}?cache_salt={body['cache_salt']}", key=STRANGER)
        if status == 200:
            return "another key reads the response"
        status = 404 if status == 503 else status  # A server that is down might have it.
    else:
        return time.sleep(rng.random() * 0.4)  # Leaves time for reading ahead.
    counts[kind] += 1
    return f"{kind}: {status} {reply}" if status == 0 or status >= 500 else None


def converse(seed, ports, may_chain, expected=None, counts=None):
    """Returns the digest of each turn. With `expected`, it also meddles, and returns the first complaint or None."""
    rng, other = random.Random(seed), random.Random(f"{seed} other")
    model, path, key = rng.choice(sorted(ports)), rng.choice([CHAT, CHAT, MESSAGES, RESPONSES]), rng.choice(KEYS)
    has_tools, chained = rng.random() < 0.4, path == RESPONSES and rng.random() < 0.8 and may_chain

    def parts():
        return [rng.choice([(40, 40), (64, 48), (33, 70)]) if rng.random() < 0.3 and not model.startswith("looped")
                else " ".join(rng.choices(WORDS, k=rng.randrange(1, 14)))
                for _ in range(rng.randrange(1, 4))]
    history, ids, results = [("user", [" ".join(WORDS * rng.randrange(1, 4)), *parts()])], {}, []
    for turn in range(rng.randrange(2, 7)):
        # Responses have a salt of their own, because a clear would delete them.
        body = fields_of(path, rng, has_tools) | {"model": model, "cache_salt": "kept" if path == RESPONSES else "cleared"}
        if chained and ids:
            body |= {"previous_response_id": ids["id"], "input": list(items_of(path, history[-1:], ids.get("call_id")))}
        else:
            body["input" if path == RESPONSES else "messages"] = list(items_of(path, history))
        result, new_ids = digest(path, *call(ports[model], path, body, key))
        results.append(result)
        if expected:
            counts["answers" if "answers" in result else "errors"] += 1
            place = f"conversation {seed}, turn {turn}, {model}, {path}, stream={body['stream']}, n={body.get('n', 1)}"
            if result != expected[turn]:
                got, wanted = json.dumps(result), json.dumps(expected[turn])
                at = max(0, len(os.path.commonprefix([got, wanted])) - 60)
                return f"{place}: " + result.get("error", f"DIFFERS {got[at:at + 160]} INSTEAD OF {wanted[at:at + 160]}")
            if "answers" in result and (complaint := meddle(ports[model], path, body, key, new_ids, other, counts)):
                return f"{place}: {complaint}"
        if "error" in result or result["prompt"] > CONTEXT - 650:
            break
        if rng.random() < 0.25:  # An edit.
            at = len(history) - 1 if chained else rng.randrange(0, len(history), 2)
            history[at:] = [(history[at][0], history[at][1][:1] + parts())]
        else:
            answer, ids = result["answers"][0], new_ids
            history += [("assistant", answer), ("tool" if answer["arguments"].rstrip().endswith("}") else "user", parts())]
    return None if expected else results
