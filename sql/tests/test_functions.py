"""Each function, operator and cast of PostgreSQL gives its result here, or an error."""

import itertools
import os
import random
import re

import psycopg
import pytest

from servers import postgres
from values import EDGES, NUMBERS, PATTERNS, SEED, UNITS, ZONES, agree, texts_of, value

CALLS = int(os.environ.get("CALLS", "12"))
# The differences that docs/sql.md names, two functions that only serve the catalog, and one whose
# result PostgreSQL defines only for a sorted array.
KNOWN = re.compile(
    r"(min|max|greatest)\(.*'interval'|avg\(.*'int8'|\(\{\}\)\[|current_schemas|parse_ident"
    r"|width_bucket.*\[\]"
)
NAMES = {"_int4": "int4[]", "_text": "text[]"}
GENERIC = {"anyarray": "{}[]", "anycompatiblearray": "{}[]", "anyelement": "{}", "any": "{}"}
GENERIC |= {"anycompatible": "{}", "anynonarray": "{}"}
TYPE_NAMES = "ARRAY(SELECT typname::text FROM unnest({}) WITH ORDINALITY a (oid, n) \
    JOIN pg_type USING (oid) ORDER BY n)"
FUNCTIONS = f"""SELECT proname::text, {TYPE_NAMES.format("proargtypes")}, prokind = 'a',
    provariadic > 0, pronargdefaults FROM pg_proc WHERE prokind IN ('f', 'a') AND NOT proretset
    AND provolatile <> 'v' AND pronargs > 0 AND proname !~ '^(pg_|has_|to_reg|format_type)'"""
OPERATORS = (
    f"SELECT oprname::text, {TYPE_NAMES.format('ARRAY[oprleft, oprright]')} FROM pg_operator"
)
SYNTAX = [
    ("extract({} FROM {})", ["unit", it]) for it in ("date", "time", "timestamptz", "interval")
] + [
    ("substring({} FROM {} FOR {})", ["text", "int4", "int4"]),
    ("overlay({} PLACING {} FROM {})", ["text", "text", "int4"]),
    ("position({} IN {})", ["text", "text"]),
    ("trim(LEADING {} FROM {})", ["text", "text"]),
    ("{} LIKE {}", ["text", "text"]),
    *[(f"{{}} LIKE {{}} ESCAPE '{it}'", ["text", "text"]) for it in ("a", "_", "")],
    ("{} ILIKE {}", ["text", "text"]),
    ("({})[{}]", ["int4[]", "int4"]),
    *[(f"{{}} {it} ({{}})", ["int4", "int4[]"]) for it in ("= ANY", "<> ALL", "> ANY")],
    *[(f"{name}({{}}, {{}})", [it, it]) for name in ("greatest", "nullif") for it in EDGES],
    *[("concat({}, {})", ["text", it]) for it in EDGES],
]


@pytest.fixture(scope="module")
def reference():
    with postgres() as connection:
        yield connection


def concrete(types):
    """The lists of types with values that a function with `types` takes."""
    each = {
        tuple(NAMES.get(it, GENERIC.get(it, it).format(element)) for it in types)
        for element in ("int4", "text")
    }
    return [list(it) for it in sorted(each) if set(it) <= set(EDGES)]


def forms(reference):
    """Yields templates, each with the types of its places and whether it is an aggregate."""
    for name, types, is_aggregate, is_variadic, optional in reference.execute(FUNCTIONS):
        counts = range(len(types) - optional, len(types) + 1 + is_variadic)
        for count, each in itertools.product(counts, concrete(types + types[-1:])):
            yield f"{name}({', '.join(['{}'] * count)})", each[:count], is_aggregate
    for name, types in reference.execute(OPERATORS):
        for each in concrete(types):
            yield f"{'{} ' * (len(each) - 1)}{name} {{}}", each, False
    for source, target in itertools.permutations(EDGES, 2):
        yield f"({{}})::{target}", [source], False
    for template, types in SYNTAX:
        yield template, types, False


def texts_for(chance, template, place):
    """The texts that mean something in this place."""
    name = template.split("(")[0]
    if name in ("date_part", "date_trunc", "timezone"):
        return UNITS if name != "timezone" and place == 0 else ZONES
    if name in ("to_char", "to_date", "to_timestamp"):
        if name != "to_char":
            return [["2024-02-29", "24-2-3", "2024-02-29 13:05"], ["YYYY-MM-DD", "YY-MM-DD"]][place]
        return [chance.choice(" -:").join(chance.sample(PATTERNS, chance.randint(1, 2)))]
    # The reference has the locale C, which changes only the letters of ASCII.
    if name in ("upper", "initcap"):
        return [it for it in EDGES["text"] if it.isascii()]
    # An empty match right after another match does not count here, as docs/sql.md says.
    if name.startswith("regexp_") and place == 1:
        return [it for it in EDGES["text"] if it != "b*"]
    return NUMBERS if "::" in template else None


def query_for(chance, template, types, is_aggregate):
    """Half of the queries have constants, and the others columns, for which other code runs."""

    def row():
        return [
            chance.choice(UNITS)
            if it == "unit"
            else value(chance, it, texts_for(chance, template, at) if it == "text" else None)
            for at, it in enumerate(types)
        ]

    rows = [row() for _ in range(3 if is_aggregate else 1)]
    if is_aggregate:
        # Beside so large a double, the order of additions decides the digits of the others.
        rows = [[re.sub(r"'(1e\+300|10{15}\.0)'", "'1000.5'", it) for it in row] for row in rows]
    if not is_aggregate and (chance.random() < 0.5 or "unit" in types):
        return "SELECT " + template.format(*(it if "::" not in it else f"({it})" for it in rows[0]))
    columns = [f"c{at}" for at in range(len(types))]
    table = f"(VALUES {', '.join('(' + ', '.join(it) + ')' for it in rows)})"
    return f"SELECT {template.format(*columns)} FROM {table} t ({', '.join(columns)})"


def differences(sql, reference, chance, form):
    """Yields for each answer of ours how it differs from PostgreSQL's, or None."""
    for _ in range(CALLS):
        query = query_for(chance, *form)
        # PostgreSQL negates this number with an overflow.
        if query.startswith("SELECT right(") and "-2147483648" in query:
            continue
        ours = texts_of(sql, query)
        if isinstance(ours, psycopg.Error):
            if "Invalid function" in str(ours):
                return
            if str(ours).startswith("a bug"):
                yield f"{query}: {ours}"
            continue
        # What PostgreSQL refuses may have an answer here.
        theirs = texts_of(reference, query)
        is_same = isinstance(theirs, psycopg.Error) or agree(ours, theirs)
        yield None if is_same else f"{query}: {ours}, not {theirs}"


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("zone", ["UTC", "America/New_York"])
def test_a_function_gives_the_result_of_postgres_or_an_error(sql, reference, zone):
    for connection in sql, reference:
        connection.execute(f"SET TIME ZONE '{zone}'; SET statement_timeout = '2s'")
    chance, wrong, answered = random.Random(f"{SEED} {zone}"), [], 0
    for form in sorted(forms(reference)):
        if not KNOWN.match(f"{form[0]} {form[1]}") and (zone == "UTC" or "tz" in f"{form}"):
            found = list(differences(sql, reference, chance, form))
            answered += bool(found)
            wrong += list(filter(None, found))[:2]
    assert not wrong, "\n".join([f"SEED={SEED} scripts/sql.sh test_functions.py", *wrong])
    assert answered > (400 if zone == "UTC" else 50)
