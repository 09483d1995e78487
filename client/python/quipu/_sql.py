"""SQL through a node, which returns each value as text."""

import json
from collections.abc import Callable
from datetime import date, datetime
from typing import Any

from ._errors import client_problem, error_of
from ._session import Session, Steps

ROWS_MAX = 10_000
# A node ends a statement after this time.
STATEMENT_SECONDS = 310.0
PARSERS: dict[str, Callable[[str], Any]] = {
    "number": lambda text: int(text) if text.lstrip("-").isdigit() else float(text),
    "boolean": lambda text: text == "t",
    "time": lambda text: (datetime if ":" in text else date).fromisoformat(text),
    "json": json.loads,
}


def sql(self: Session, statement: str, *parameters: Any) -> Steps[list[dict[str, Any]]]:
    """Returns the rows of a query, in which `$1`, `$2`, … stand for the parameters."""
    body: dict[str, object] = {"sql": statement, "limit": ROWS_MAX}
    # A node of release 0.4 refuses the field.
    if parameters:
        body["parameters"] = parameters
    answer = yield from self._call("POST", "/v1/sql", body=body, work=STATEMENT_SECONDS)
    parsers = {it["name"]: PARSERS.get(it["kind"], str) for it in answer["columns"]}
    if answer["more"]:
        raise _refusal("the result is too large; add LIMIT, or use a PostgreSQL driver")
    if len(parsers) < len(answer["columns"]):
        raise _refusal("two columns have the same name; rename one with AS")
    return [
        {
            name: None if text is None else parse(text)
            for (name, parse), text in zip(parsers.items(), row, strict=True)
        }
        for row in answer["rows"]
    ]


def _refusal(detail: str) -> Exception:
    return error_of(client_problem("INVALID_ARGUMENT", detail))
