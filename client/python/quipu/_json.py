"""Turns dataclasses, pydantic's models, times, decimals and UUIDs into JSON, and back."""

import dataclasses
import json
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import MISSING
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache
from types import GenericAlias, NoneType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict
from uuid import UUID

hints_of = cache(get_type_hints)


def is_record(value: object) -> bool:
    """Whether this is a dataclass or a model of pydantic, or an instance of one."""
    return dataclasses.is_dataclass(value) or hasattr(value, "model_dump")


def to_json(value: Any) -> Any:
    """A naive time is local. A decimal is text, which no reader rounds."""
    match value:
        case Enum():
            return to_json(value.value)
        case None | bool() | int() | float() | str():
            return value
        case datetime():
            return (value if value.tzinfo else value.astimezone()).isoformat()
        case date() | time():
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case Decimal() | UUID():
            return str(value)
        case Mapping():
            return {_name_to_json(name): to_json(item) for name, item in value.items()}
        case list() | tuple():
            return [to_json(item) for item in value]
        case Set():
            return sorted(map(to_json, value), key=repr)
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=True, round_trip=True)
    if dataclasses.is_dataclass(value):
        return {it.name: to_json(getattr(value, it.name)) for it in dataclasses.fields(value)}
    raise TypeError(f"a {type(value).__name__} has no form in JSON")


def from_json(kind: Any, value: Any, path: str = "data") -> Any:
    """Raises `ValueError` unless `value` fits the annotation `kind`. Ignores unknown fields."""
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if origin in (Any, object):
        return value
    # A NewType, or an alias of the statement `type`.
    if inner := getattr(kind, "__supertype__", None) or getattr(kind, "__value__", None):
        return from_json(inner, value, path)
    if origin is Union:
        options = [it for it in arguments if it is not NoneType or value is None]
        for option in options[:-1]:
            with suppress(ValueError):
                return from_json(option, value, path)
        return from_json(options[-1], value, path)
    if origin is Literal:
        if found := [it for it in arguments if to_json(it) == value]:
            return found[0]
    elif hasattr(origin, "model_validate_json"):
        return origin.model_validate_json(json.dumps(value))
    elif dataclasses.is_dataclass(origin) or is_typeddict(origin):
        if isinstance(value, dict):
            return _record(origin, value, path)
    elif origin in (dict, Mapping):
        name_kind, item_kind = arguments or (Any, Any)
        if isinstance(value, dict):
            return {
                _name(name_kind, name, path): from_json(item_kind, item, f"{path}.{name}")
                for name, item in value.items()
            }
    elif hasattr(origin, "_fields"):
        if isinstance(value, list) and len(value) == len(origin._fields):
            kinds = tuple(hints_of(origin).get(it, Any) for it in origin._fields)
            return origin(*from_json(GenericAlias(tuple, kinds), value, path))
    elif origin in (list, Sequence, tuple, set, frozenset, Set):
        if isinstance(value, list):
            is_fixed = origin is tuple and arguments and ... not in arguments
            kinds = arguments if is_fixed else (arguments or (Any,))[:1] * len(value)
            if len(kinds) == len(value):
                items = (from_json(it, value[at], f"{path}[{at}]") for at, it in enumerate(kinds))
                return {Sequence: list, Set: frozenset}.get(origin, origin)(items)
    else:
        with suppress(ValueError, ArithmeticError):
            return _scalar(origin, value)
    raise ValueError(f"{path} is {value!r:.80}, which is no {getattr(kind, '__name__', kind)}")


def _record(kind: Any, value: dict[str, Any], path: str) -> Any:
    hints = hints_of(kind)
    names = list(hints)
    if not is_typeddict(kind):
        declared = [it for it in dataclasses.fields(kind) if it.init]
        names = [it.name for it in declared]
        # TypeScript leaves out what is `undefined`.
        required = [it.name for it in declared if it.default is it.default_factory is MISSING]
        value = {it: None for it in required if NoneType in get_args(hints[it])} | value
    fields = {it: from_json(hints[it], value[it], f"{path}.{it}") for it in names if it in value}
    try:
        return kind(**fields)
    except TypeError as error:
        raise ValueError(f"{path}: {error}") from error


def _name_to_json(name: object) -> Any:
    if isinstance(converted := to_json(name), list | dict):
        raise TypeError(f"a dict with the key {name!r} has no form in JSON, whose keys are text")
    return converted


def _name(kind: Any, name: str, path: str) -> Any:
    """JSON writes the keys of an object as text, also numbers."""
    try:
        return from_json(kind, name, path)
    except ValueError:
        return from_json(kind, json.loads(name), path)


def _scalar(kind: Any, value: Any) -> Any:
    if isinstance(kind, type) and issubclass(kind, Enum):
        return kind(value)
    if kind is timedelta:
        return timedelta(seconds=_scalar(float, value))
    if kind not in (NoneType, bool, int, float, str, Decimal, UUID, datetime, date, time):
        raise TypeError(f"a {kind} has no form in JSON")
    if type(value) is kind:
        return value
    if kind in (float, Decimal) and type(value) in (int, float):
        return kind(str(value))
    if kind in (Decimal, UUID) and isinstance(value, str):
        return kind(value)
    if kind in (datetime, date, time) and isinstance(value, str):
        return kind.fromisoformat(value)
    raise ValueError
