"""The application's classes of events, and the upcasts of their older shapes."""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from typing import Any

from ._errors import ShapeError
from ._json import from_json, is_record, to_json
from ._types import Event, NewEvent, listed

# The extension that numbers the shapes of a type. The first shape has none.
SHAPE = "dataversion"


class EventTypes:
    def __init__(
        self,
        classes: Mapping[str, type],
        *,
        upcasts: Mapping[str, Sequence[Callable[[Any], Any]]] | None = None,
        tags: Mapping[str, Callable[[Any], Iterable[str]]] | None = None,
    ) -> None:
        """`classes` has a dataclass or a model of pydantic for each type of event.

        A type's first upcast turns the JSON of its first shape into that of its second, and so on.
        A type's function in `tags` gets the object of each new event, and returns its tags.
        """
        self._classes, self._upcasts = dict(classes), dict(upcasts or {})
        self._tags = dict(tags or {})
        self._names = {kind: name for name, kind in classes.items()}
        if len(self._names) < len(classes) or not all(map(is_record, self._names)):
            raise TypeError("each type of event needs a dataclass or a model of its own")
        if unknown := self._upcasts.keys() - classes.keys():
            raise ValueError(f"{min(unknown)} has upcasts, but no class")
        if unknown := self._tags.keys() - classes.keys():
            raise ValueError(f"{min(unknown)} has tags, but no class")

    def _name(self, kind: str | type) -> str:
        if isinstance(kind, str):
            return kind
        if kind not in self._names:
            raise TypeError(f"{kind!r} is not one of the client's `types`")
        return self._names[kind]

    def _encode(self, event: object) -> object:
        """Refuses data that a reader would refuse: a dataclass does not check its fields."""
        if name := self._names.get(type(event)):
            event = NewEvent(name, event)
        if not isinstance(event, NewEvent) or event.type not in self._classes:
            return event
        data = to_json(event.data)
        try:
            record = from_json(self._classes[event.type], json.loads(json.dumps(data)))
        except ValueError as error:
            raise ShapeError(f"a new {event.type}: {error}") from error
        upcasts = self._upcasts.get(event.type)
        shape = {SHAPE: len(upcasts) + 1} if upcasts else {}
        tags = listed(event.tags)
        if tags_of := self._tags.get(event.type):
            tags = list(dict.fromkeys(listed(tags_of(record)) + tags))
        return replace(event, data=data, tags=tags, extensions={**event.extensions, **shape})

    def _decode(self, event: Event) -> Event:
        if event.type is None or event.type not in self._classes:
            return event
        upcasts, data = self._upcasts.get(event.type, ()), event.data
        try:
            shape = int(event.headers.get(f"ce_{SHAPE}") or 1)
            if not 1 <= shape <= len(upcasts) + 1:
                raise ValueError(f"it has shape {shape}, and this program {len(upcasts) + 1}")
            for upcast in upcasts[shape - 1 :]:
                try:
                    data = upcast(deepcopy(data))
                except Exception as error:
                    raise ValueError(f"an upcast has raised {error!r}") from error
            # So that a copy is not upcast again.
            headers = event.headers | ({f"ce_{SHAPE}": str(len(upcasts) + 1)} if upcasts else {})
            return replace(event, data=from_json(self._classes[event.type], data), headers=headers)
        except Exception as error:
            place = f"{event.topic}/{event.partition}:{event.offset}"
            raise ShapeError(f"the {event.type} at {place}: {error}") from error
