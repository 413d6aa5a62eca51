"""The request fields of the packages `openai`, `anthropic` and `cohere`, found by walking their own types."""
import collections.abc
import dataclasses
import functools
import os
import re
import typing

import anthropic.types.beta.message_count_tokens_params
import anthropic.types.beta.message_create_params
import anthropic.types.message_count_tokens_params
import anthropic.types.message_create_params
import cohere
import openai.types.beta.response_create_params
import openai.types.beta.responses
import openai.types.chat.completion_create_params
import openai.types.completion_create_params
import openai.types.responses.response_create_params
import pydantic
import typing_extensions

# For each kind of request: the types of its body, or the methods whose arguments are its body.
REQUESTS = {
    "chat": [openai.types.chat.completion_create_params.CompletionCreateParamsStreaming],
    "completions": [openai.types.completion_create_params.CompletionCreateParamsStreaming],
    "responses": [openai.types.responses.response_create_params.ResponseCreateParamsStreaming,
                  openai.types.beta.response_create_params.ResponseCreateParamsStreaming,
                  openai.types.responses.InputTokenCountParams, openai.types.beta.responses.InputTokenCountParams],
    "messages": [anthropic.types.message_create_params.MessageCreateParamsStreaming,
                 anthropic.types.beta.message_create_params.MessageCreateParamsStreaming],
    "count_tokens": [anthropic.types.message_count_tokens_params.MessageCountTokensParams,
                     anthropic.types.beta.message_count_tokens_params.MessageCountTokensParams],
    "decisions": [openai.types.DecisionCreateParams],
    "embeddings": [openai.types.EmbeddingCreateParams],
    "rerank": [cohere.Client.rerank, cohere.ClientV2.rerank],
}
# The packages send these as headers, or use them themselves.
NOT_IN_BODY = {"betas", "user_profile_id", "workspace_id", "request_options", "return"}
# By the end of a type's name: members that make its least object one that a server can answer.
NEEDED = {r"\.JSONSchema": {"schema": {"type": "object"}}, "anthropic.*MessageParam": {"role": "assistant", "content": "a"},
          "RerankRelevantSpans": {"mode": "disabled"}, "ItemReference": {"id": "rs_1"}}
ABSENT = object()


@dataclasses.dataclass
class Field:
    path: str  # As in the table of decisions: "tools<function>.function.name".
    values: list  # Valid ones.
    body: collections.abc.Callable  # Gives the least body that has a value, or ABSENT, in this place.


def is_object(kind):
    return typing_extensions.is_typeddict(kind) or (isinstance(kind, type) and issubclass(kind, pydantic.BaseModel))


@functools.cache
def members(kind):
    """The type of each member, and the names of the required ones."""
    if isinstance(kind, type) and issubclass(kind, pydantic.BaseModel):
        fields = kind.model_fields
        return {name: field.annotation for name, field in fields.items()}, [name for name in fields if fields[name].is_required()]
    hints = typing_extensions.get_type_hints(kind, include_extras=True)
    return hints, [name for name, hint in hints.items() if typing.get_origin(hint) is typing_extensions.Required]


def alternatives(kind, depth=0):
    """The types that `kind` allows, each with the number of arrays around it."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if isinstance(kind, typing_extensions.TypeAliasType):
        yield from alternatives(kind.__value__, depth)
    elif origin in (typing_extensions.Required, typing_extensions.NotRequired, typing.Annotated):
        yield from alternatives(arguments[0], depth)
    elif origin in (typing.Union, type(int | str)):
        for branch in arguments:
            yield from alternatives(branch, depth)
    elif (origin or kind) in (typing.IO, os.PathLike):  # The package reads the file, and sends a string.
        return
    elif origin is not None and origin not in (typing.Literal, typing_extensions.Literal, dict, collections.abc.Mapping):
        yield from alternatives(arguments[0], depth + 1)
    elif kind is not type(None):
        yield kind, depth


def in_arrays(value, depth):
    return value if depth == 0 else [] if value is ABSENT else [in_arrays(value, depth - 1)]


def plain_values(kind):
    origin = typing.get_origin(kind)
    if origin in (typing.Literal, typing_extensions.Literal):
        return list(typing.get_args(kind))
    if origin is not None or kind is object:
        return [{"type": "object"}]
    assert kind in (str, int, float, bool, typing.Any), f"unknown type {kind!r}"
    return {str: ["a", "YWJj"], int: [1, 2], float: [0.5], bool: [False, True]}.get(kind, [])


def tags_of(kind):
    """The values of an object's "type", if they are fixed."""
    hint = members(kind)[0].get("type", type(None))
    return [tag for each, _ in alternatives(hint) if typing.get_origin(each) for tag in plain_values(each)]


@functools.cache
def least(kind):
    """An object with only the members that it needs."""
    hints, required = members(kind)
    firsts = {name: next(alternatives(hints[name])) for name in required}
    found = {name: in_arrays(least(each) if is_object(each) else plain_values(each)[0], depth) for name, (each, depth) in firsts.items()}
    return found | next((more for name, more in NEEDED.items() if re.search(name + "$", f"{kind.__module__}.{kind.__name__}")), {})


def walk(kind, path, given, body, outer):
    """The fields within an object of the type `kind`, which has the members `given` and is put into a request by `body`."""
    for name, hint in members(kind)[0].items():
        if (name == "type" and tags_of(kind)) or (not path and name in NOT_IN_BODY):
            continue
        at = f"{path}.{name}" if path else name
        for each, depth in alternatives(hint):
            def place(value, name=name, depth=depth):
                whole = given | {name: in_arrays(value, depth)}
                return body({key: member for key, member in whole.items() if member is not ABSENT and (key != name or member != [])})

            if not is_object(each):
                yield Field(at, plain_values(each), place)
                continue
            for tag in tags_of(each) or [None]:
                inner, value = (f"{at}<{tag}>", least(each) | {"type": tag}) if tag else (at, least(each))
                yield Field(inner, [value], place)
                if each not in outer:
                    yield from walk(each, inner, value, place, (*outer, each))


def fields_of(request):
    """Each field of a type or method, once for each of its types. Their bodies lack the request's required members."""
    return list(walk(request, "", {}, lambda body: body, ()))
