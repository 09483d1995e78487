"""Seeded values of PostgreSQL's types, as SQL, and the comparison of two answers."""

import math
import os
import random
import re
from datetime import datetime, timedelta

import psycopg

SEED = int(os.environ.get("SEED", "1"))
ZONES = ["UTC", "America/New_York", "asia/kolkata", "Australia/Lord_Howe", "GMT+3", "CET", "EST"]
UNIT_WORDS = """millennium century decade year quarter month week day hour minute second
    milliseconds microseconds dow doy isodow isoyear epoch timezone timezone_hour HOURS"""
PATTERN_WORDS = """YYYY YY IYYY IW MM Mon MON Month DDD DD D Dy Day HH HH12 HH24 MI SS MS US AM am
    Q WW FMDD FMMonth OF "T" 999.9"""
UNITS, PATTERNS = UNIT_WORDS.split(), PATTERN_WORDS.split()
TEXTS = ["", " ", "a", "ab", "A b_c", " a,b,,c ", "Straße ñ", "a'b\\c", "ab\nab", "😀x", "select"]
TEXTS += ["a%", "_b", "(a)(b)", "[a-c]+", "^a|b$", "b*", "\\1x", "%s %I", "g", "i", "hex", "base64"]
NUMBERS = ["1", " 12 ", "-0", "1.50", "1e2", "t", "no", "2024-02-29", "2024-03-10 02:30", "1 day"]
NUMBERS += ["2024-03-01T10:00:00.5+05:30", "01:02:03", "1 year 2 mons -3 days 04:05", "{1,2}"]
EDGES = {
    "bool": ["true", "false"],
    "int4": [0, 1, -1, 2, 3, -2, 7, 12, 65, 2024, 2**31 - 1, -(2**31)],
    "int8": [0, 1, -1, 2, 5, -7, 10**10, 2**63 - 1, -(2**63)],
    "float8": [0, 1, -1, 0.5, 1.5, 2.5, -2.5, 0.1, 90, 1e-5, 1e15, 1e300, "NaN", "Infinity"],
    "numeric": [0, 1, -1, 0.5, 2.5, -2.5, 1.005, 123.456, 100],
    "text": TEXTS,
    "bytea": ["", "\\x00ff", "\\x6162", "a" * 56, "a" * 57, "a" * 58],
    "date": ["2024-02-29", "2023-01-01", "2024-12-30", "1969-12-31", "2024-03-10", "2000-01-31"],
    "time": ["00:00:00", "12:00:00", "23:59:59.5", "01:02:03.000004"],
    "timestamp": ["2024-01-31 00:00:00", "1969-12-31 23:59:59.5", "2024-11-03 12:30:01.25"],
    "timestamptz": ["2024-03-10 07:00:00Z", "2024-11-03 05:30:00Z", "2023-01-01 00:00:00.5Z"],
    "interval": ["0 days", "1 day", "1 month", "-1 year", "25 hours", "90 minutes", "1.5 seconds"]
    + ["1 month -3 days 4 hours", "-2 days -30 minutes"],
    "int4[]": ["{}", "{1}", "{3,1,2,1}", "{1,NULL}"],
    "text[]": ["{}", "{a}", '{b,"a b",""}', "{a,NULL}"],
}


def quoted(text: object) -> str:
    return "'" + str(text).replace("'", "''") + "'"


def value(chance: random.Random, of_type: str, texts: list[str] | None = None) -> str:
    """A constant of the type, which is mostly an edge case and sometimes NULL."""
    time = datetime(2024, 1, 1) + timedelta(milliseconds=chance.randrange(-(10**12), 10**12))
    usual = {
        "int4": chance.randint(-30, 30),
        "float8": chance.uniform(-100, 100),
        "numeric": round(chance.uniform(-100, 100), 2) + 0.001,
        "date": time.date(),
        "timestamp": time,
        "timestamptz": f"{time}Z",
    }
    if chance.random() < 0.05:
        return f"NULL::{of_type}"
    if of_type in usual and chance.random() < 0.3:
        text = usual[of_type]
        return f"{quoted(round(text, 3) if of_type == 'numeric' else text)}::{of_type}"
    return f"{quoted(chance.choice(texts or EDGES[of_type]))}::{of_type}"


def texts_of(connection: psycopg.Connection, query: str, parameters: object = None) -> object:
    """The rows as the server has spelled them, or the error."""
    try:
        result = psycopg.RawCursor(connection).execute(query, parameters, prepare=False).pgresult
    except psycopg.OperationalError as error:
        if connection.closed:
            raise
        return error
    except psycopg.Error as error:
        return error
    cells = [[result.get_value(r, c) for c in range(result.nfields)] for r in range(result.ntuples)]
    return [[None if it is None else it.decode() for it in row] for row in cells]


def agree(ours: object, theirs: object) -> bool:
    """Numbers may differ in their trailing zeros, and doubles after the ninth digit."""
    if isinstance(ours, list) and isinstance(theirs, list):
        return len(ours) == len(theirs) and all(map(agree, ours, theirs, strict=True))
    if isinstance(ours, str) and isinstance(theirs, str) and re.search(r"\.|e\+", ours + theirs):
        try:
            return math.isclose(float(ours), float(theirs), rel_tol=1e-9, abs_tol=1e-9)
        except ValueError:
            pass
    return ours == theirs or {f"{ours}", f"{theirs}"} == {"0", "-0"}
