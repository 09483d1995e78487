// The aggregates, and the commands that change them.

import type { Decimal } from "decimal.js";
import { type Client, Repository } from "quipu-client";
import type { SchoolEvent } from "./events.ts";

const COURSES_MAX = 2;

export class Refused extends Error {}

interface Course {
  seats?: number;
  students: Set<string>;
  unpaid: Map<string, Date>;
}

const newCourse = (): Course => ({ students: new Set(), unpaid: new Map() });

function evolveCourse(course: Course, { type, data }: SchoolEvent): Course {
  switch (type) {
    case "course.opened":
      course.seats = data.seats;
      break;
    case "seat.booked":
      course.students.add(data.student);
      course.unpaid.set(data.student, data.due);
      break;
    case "seat.paid":
      course.unpaid.delete(data.student);
      break;
    case "seat.released":
      course.students.delete(data.student);
      course.unpaid.delete(data.student);
  }
  return course;
}

function evolveStudent(count: number, { type }: SchoolEvent): number {
  return type === "student.enrolled" ? count + 1 : type === "student.withdrawn" ? count - 1 : count;
}

export class School {
  readonly client;
  readonly courses;
  readonly students;

  constructor(client: Client<SchoolEvent>) {
    this.client = client;
    this.courses = new Repository(client, "courses", newCourse, evolveCourse, { cache: 1000 });
    this.students = new Repository(client, "students", () => 0, evolveStudent);
  }

  async createTopics() {
    for (const topic of ["courses", "students"]) {
      await this.client.createTopic(topic, { partitions: 6, settings: { keys: "indexed" } });
    }
    await this.client.createTopic("overdue");
  }

  open(name: string, seats: number, price: Decimal) {
    return this.courses.execute(name, (course) => {
      if (course.seats !== undefined) throw new Refused(`${name} is open already`);
      return [{ type: "course.opened", data: { seats, price } }];
    });
  }

  pay(name: string, student: string) {
    return this.courses.execute(name, (course) => {
      if (!course.unpaid.has(student)) throw new Refused(`${student} owes nothing for ${name}`);
      return [{ type: "seat.paid", data: { student } }];
    });
  }

  book(name: string, student: string, due: Date) {
    return this.client.decide(async (decision) => {
      const course = await decision.load(this.courses, name);
      if (course.students.has(student)) return;
      if (course.students.size >= (course.seats ?? 0)) {
        throw new Refused(`${name} has no free seat`);
      }
      if ((await decision.load(this.students, student)) >= COURSES_MAX) {
        throw new Refused(`${student} has ${COURSES_MAX} courses`);
      }
      decision.append(this.courses, name, { type: "seat.booked", data: { student, due } });
      decision.append(this.students, student, { type: "student.enrolled", data: { course: name } });
    });
  }

  release(course: string, student: string, due: Date) {
    return this.client.decide(async (decision) => {
      const { unpaid } = await decision.load(this.courses, course);
      // The student may have paid meanwhile, or booked again with another due time.
      if (unpaid.get(student)?.getTime() !== due.getTime()) return;
      decision.append(this.courses, course, { type: "seat.released", data: { student } });
      decision.append(this.students, student, { type: "student.withdrawn", data: { course } });
    });
  }
}
