"""Extracts the names that programs rely on from replies, metrics, logs and help texts."""

import json
import re
from collections.abc import Iterable
from typing import Any


def paths_in(value: Any, prefix: str = "") -> set[str]:
    """Such as "choices[].message.content". Keys that are data, not names, become *."""
    if isinstance(value, list):
        return {path for item in value for path in paths_in(item, prefix + "[]")}
    found = set()
    for key, item in value.items() if isinstance(value, dict) else ():
        path = f"{prefix}.{'*' if key.isdigit() or prefix.endswith('.logprobs.top_logprobs[]') else key}"
        found |= {path[1:]} | paths_in(item, path)
    return found


def surface_of_reply(status: int, headers: Iterable[str], body: Any) -> set[str]:
    found = {f"status {status}", *(f"header {name.lower()}" for name in headers if name.lower().startswith("x-"))}
    if not isinstance(body, str):
        return found | paths_in(body)
    found |= {"event " + name for name in re.findall(r"^event: (\S+)", body, re.M)}
    return found.union(*(paths_in(json.loads(data)) for data in re.findall(r"^data: (\{.*)", body, re.M)))


def surface_of_metrics(text: str) -> set[str]:
    """Names with their types and labels. The value of a label is kept where it is a word of Kvasir's."""
    found = set(re.findall(r"^# TYPE (.*)", text, re.M))
    for name, labels in re.findall(r"^([\w:]+)\{(.*)\} ", text, re.M):
        for label, value in re.findall(r'(\w+)="([^"]*)"', labels):
            found.add(f"{name}{{{label}={value}}}" if label in ("state", "reason", "store", "policy") else f"{name}{{{label}}}")
    return found


def surface_of_log(lines: Iterable[str]) -> set[str]:
    return {path for line in lines if line.startswith("{") for path in paths_in(json.loads(line))}


def options_in_help(text: str) -> set[str]:
    """Ignores headings, and the wrapped lines of descriptions, which are indented further."""
    lists = re.findall(r"^ {2,6}(-[\w-]+(?:,\s*-[\w-]+)*)", text, re.M)
    return {name.strip() for names in lists for name in names.split(",")}


def commands_in_help(text: str) -> set[str]:
    """The words that stand alone in the first column, under any heading."""
    return set(re.findall(r"^  ([a-z][\w-]*)(?:, ?[\w-]+)*(?:  |$)", text, re.M))
