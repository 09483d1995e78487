"""Seeded queries of the view `departures`, with constants in the forms that drivers send."""

import random
from datetime import UTC, datetime, timedelta

from values import quoted

COLUMNS = {
    "int": ["flight", "length(aircraft)"],
    "float": ["delay"],
    "text": ["carrier", "origin", "aircraft", "(event->>'dest')"],
    "time": ["timestamp"],
    "span": ["(timestamp - (event->>'scheduled')::timestamptz)"],
    "bool": ["(delay > 5)"],
}
# In a template, a type's name stands for an expression, and its capitals for a constant.
OF_ANY_TYPE = [
    "CASE WHEN {bool} THEN {T} ELSE {t} END",
    "CASE WHEN {bool} THEN {t} ELSE {T} END",
    "CASE {int} WHEN {INT} THEN {t} END",
    "coalesce({t}, {T})",
    "nullif({t}, {T})",
]
TEMPLATES = {
    "int": ["({int} + {INT})", "({INT} * {int})", "({int} % 7)", "greatest({int}, {INT})"],
    "float": [
        "({float} * {FLOAT})",
        "({float} - {int})",
        "extract(epoch FROM {span})::float",
        "CASE WHEN {bool} THEN {int} ELSE {float} END",
    ],
    "text": ["({text} || {TEXT})", "lower({text})", "left({text}, {INT})", "({int})::text"],
    "time": ["({time} + {SPAN})", "({time} - {span})", "date_trunc('hour', {time})"],
    "span": ["({int} * interval '1 minute')", "({span} / 2)"],
    "bool": [
        *[f"({{{it}}} {sign} {{{it.upper()}}})" for it in COLUMNS for sign in ("=", "<", ">=")],
        *[f"({{{it}}} IN ({{{it.upper()}}}, {{{it.upper()}}}))" for it in ("int", "text")],
        *[f"({{{it}}} BETWEEN {{{it.upper()}}} AND {{{it}}})" for it in ("float", "time")],
        "({bool} OR NOT {bool})",
        "({bool} AND {bool})",
        "({float} IS NULL)",
    ],
}
QUERIES = [
    "SELECT min({ordered}), max({ordered}), count({any}) FROM departures WHERE {bool}",
    "SELECT sum({int}), avg({float}), count(*) FILTER (WHERE {bool}) FROM departures",
    "SELECT {any} AS a, count(*) FROM departures WHERE {bool} GROUP BY 1 ORDER BY 1 LIMIT 9",
    "SELECT DISTINCT {any} AS a FROM departures ORDER BY a DESC NULLS LAST LIMIT 5",
    "SELECT max(a) FROM (SELECT {INT} AS a UNION ALL SELECT {int} FROM departures) u",
    "SELECT sum(a + 1) FROM"
    " (SELECT {int} AS a FROM departures UNION SELECT {float} FROM departures) u",
    "SELECT {time} FROM departures UNION SELECT {TIME} ORDER BY 1 LIMIT 3",
]


class Query(dict):
    """`form` is "quoted" for constants, "text" for untyped parameters, or "typed"."""

    def __init__(self, chance: random.Random, form: str) -> None:
        self.chance, self.form, self.parameters, self.types = chance, form, [], []
        self.sql = chance.choice(QUERIES).format_map(self)

    def __missing__(self, name: str) -> str:
        if name in ("t", "T"):
            name = self.types[-1] if name == "t" else self.types[-1].upper()
        if name in ("any", "ordered"):
            name = self.chance.choice([it for it in COLUMNS if name == "any" or it != "bool"])
        if name.isupper():
            return self.constant(name.lower())
        if self.chance.random() < len(self.types) / 3:
            return self.chance.choice(COLUMNS[name])
        self.types.append(name)
        text = self.chance.choice(TEMPLATES[name] + OF_ANY_TYPE).format_map(self)
        self.types.pop()
        return text

    def constant(self, of_type: str) -> str:
        chance = self.chance
        value = {
            "int": chance.choice([0, 1, 2, 6, 99, 1545]),
            "float": chance.choice([-2.5, 0.0, 15.0, 100.25]),
            "text": chance.choice(["", "UA", "JFK", "N7", "10"]),
            "time": datetime(2013, 1, chance.randint(1, 7), chance.randrange(24), tzinfo=UTC),
            "span": timedelta(minutes=chance.choice([0, 5, 90])),
            "bool": chance.random() < 0.5,
        }[of_type]
        if self.form == "quoted":
            return quoted(value)
        self.parameters.append(value if self.form == "typed" else str(value))
        return f"${len(self.parameters)}"
