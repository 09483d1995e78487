"""16 writers book at once. No course has more students than seats, and no student over 2 courses.

Both rules hold without an aggregate: a booking has the tags of its course and of its student.
"""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import product
from uuid import uuid4

from quipu import Client, Event, EventTypes, QueryItem

COURSES_MAX = 2


@dataclass
class Defined:
    course: str
    seats: int


@dataclass
class Booked:
    course: str
    student: str


TYPES = EventTypes(
    {"course.defined": Defined, "seat.booked": Booked},
    tags={
        "course.defined": lambda it: [f"course:{it.course}"],
        "seat.booked": lambda it: [f"course:{it.course}", f"student:{it.student}"],
    },
)


@dataclass
class Facts:
    """What a booking depends on: the free seats of its course, and its student's courses."""

    free_seats: int = 0
    courses: set[str] = field(default_factory=set)


def define(client: Client, topic: str, course: str, seats: int) -> None:
    """Defines a course, unless it exists."""
    query = QueryItem(tags=[f"course:{course}"], types=[Defined])
    client.decide_by_query(
        topic,
        query,
        False,
        lambda *_: True,
        lambda exists: [] if exists else [Defined(course, seats)],
    )


def book(client: Client, topic: str, course: str, student: str) -> bool:
    """Returns whether the student has got a seat by this call."""

    def evolve(facts: Facts, event: Event) -> Facts:
        match event.data:
            case Defined(seats=seats):
                facts.free_seats += seats
            case Booked() as booked:
                facts.free_seats -= booked.course == course
                if booked.student == student:
                    facts.courses.add(booked.course)
        return facts

    def decide(facts: Facts) -> list[Booked]:
        may_book = course not in facts.courses and len(facts.courses) < COURSES_MAX
        return [Booked(course, student)] if may_book and facts.free_seats > 0 else []

    query = [
        QueryItem(tags=[f"course:{course}"], types=[Defined, Booked]),
        QueryItem(tags=[f"student:{student}"], types=[Booked]),
    ]
    return bool(client.decide_by_query(topic, query, Facts(), evolve, decide).events)


if __name__ == "__main__":
    client, topic = Client(types=TYPES), f"school-{uuid4()}"
    client.create_topic(topic, settings={"tags": "indexed"})
    courses, students = ["art", "law", "math"], [f"s{number}" for number in range(16)]
    for course in courses:
        define(client, topic, course, seats=5)
    with ThreadPoolExecutor(16) as writers:
        wishes = product(courses, students)
        booked = list(writers.map(lambda wish: book(client, topic, *wish), wishes))
    print(f"{sum(booked)} of {len(booked)} wishes got a seat")
