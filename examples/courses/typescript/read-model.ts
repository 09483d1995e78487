// The tables that queries read.

import { DatabaseSync, type SQLInputValue } from "node:sqlite";
import { type Client, Projection } from "quipu-client";
import type { SchoolEvent } from "./events.ts";

const setup = `
DROP TABLE IF EXISTS courses;
DROP TABLE IF EXISTS bookings;
DROP TABLE IF EXISTS students;
CREATE TABLE courses (name TEXT PRIMARY KEY, free INTEGER, price TEXT);
CREATE TABLE bookings (course TEXT, student TEXT, status TEXT, PRIMARY KEY (course, student));
CREATE TABLE students (name TEXT PRIMARY KEY, courses INTEGER);
`;

function apply(db: DatabaseSync, { key, type, data }: SchoolEvent) {
  const run = (sql: string, ...values: SQLInputValue[]) => db.prepare(sql).run(...values);
  switch (type) {
    case "course.opened":
      return run("INSERT INTO courses VALUES (?, ?, ?)", key, data.seats, data.price.toFixed(2));
    case "seat.booked":
      run("UPDATE courses SET free = free - 1 WHERE name = ?", key);
      return run("INSERT INTO bookings VALUES (?, ?, 'unpaid')", key, data.student);
    case "seat.paid":
      return run("REPLACE INTO bookings VALUES (?, ?, 'paid')", key, data.student);
    case "seat.released":
      run("UPDATE courses SET free = free + 1 WHERE name = ?", key);
      return run("DELETE FROM bookings WHERE course = ? AND student = ?", key, data.student);
    case "student.enrolled":
      run("INSERT OR IGNORE INTO students VALUES (?, 0)", key);
      return run("UPDATE students SET courses = courses + 1 WHERE name = ?", key);
    case "student.withdrawn":
      return run("UPDATE students SET courses = courses - 1 WHERE name = ?", key);
  }
}

export function projectionOf(client: Client<SchoolEvent>, file: string) {
  const connect = () => new DatabaseSync(file);
  return new Projection(client, "school", ["courses", "students"], apply, { connect, setup });
}

export function rowsOf(file: string): string[] {
  const db = new DatabaseSync(file);
  const rows = ["courses", "bookings", "students"].flatMap((table) => {
    const found = db.prepare(`SELECT * FROM ${table} ORDER BY 1, 2`).all();
    return found.map((row) => [table, ...Object.values(row)].join(" "));
  });
  db.close();
  return rows;
}
