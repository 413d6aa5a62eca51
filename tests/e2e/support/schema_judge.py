"""jsonschema as the judge of structured output. It knows the one exception that docs/api/TOOLS.md names."""

import copy
import functools
import operator

import jsonschema


def violations(schema, value):
    """The messages of the validator's errors, without those for the null of an optional choice."""
    validator = jsonschema.Draft202012Validator(schema)

    def is_excused(error):
        if error.context:  # The value matches no branch of an anyOf or a oneOf.
            branches = {inner.relative_schema_path[0] for inner in error.context}
            blamed = {inner.relative_schema_path[0] for inner in error.context if not is_excused(inner)}
            return branches != blamed
        types = error.schema.get("type") if error.validator == "enum" else None
        names_null = isinstance(types, list) and "null" in types
        return names_null and error.instance is None and is_required(validator, value, list(error.absolute_path))

    return [error.message for error in validator.iter_errors(value) if not is_excused(error)]


def is_required(validator, value, path):
    """Whether `path` leads to a property that the validator misses once it is removed."""
    if not path or not isinstance(path[-1], str):
        return False
    *owner, name = path
    without = copy.deepcopy(value)
    del functools.reduce(operator.getitem, owner, without)[name]
    return any(error.validator == "required" and name in error.validator_value and list(error.absolute_path) == owner
               for error in with_inner(validator.iter_errors(without)))


def with_inner(errors):
    for error in errors:
        yield error
        yield from with_inner(error.context)
