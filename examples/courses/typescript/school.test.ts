import assert from "node:assert/strict";
import { mkdtempDisposableSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { Decimal } from "decimal.js";
import { Client } from "quipu-client";
import { Scenario, startNode } from "quipu-client/testing";
import { types } from "./events.ts";
import { projectionOf, rowsOf } from "./read-model.ts";
import { Refused, School } from "./school.ts";

const [due, price] = [new Date("2030-01-01"), new Decimal("49.90")];
const opened = { type: "course.opened", data: { seats: 1, price } } as const;
const booked = { type: "seat.booked", data: { student: "ada", due } } as const;
const enrolled = (course: string) => ({ type: "student.enrolled", data: { course } }) as const;

await test("a booking changes the course and the student", async () => {
  const scenario = new Scenario(types);
  scenario.given({ "courses/math": [opened] });
  scenario.when(() => new School(scenario.client).book("math", "ada", due));
  await scenario.expect({ "courses/math": [booked], "students/ada": [enrolled("math")] });
});

await test("a third course is refused", async () => {
  const scenario = new Scenario(types);
  scenario.given({ "courses/math": [opened], "students/ada": [enrolled("art"), enrolled("law")] });
  await assert.rejects(new School(scenario.client).book("math", "ada", due), /ada has 2 courses/);
});

await test("a paid seat is not released", async () => {
  const scenario = new Scenario(types);
  const paid = { type: "seat.paid", data: { student: "ada" } } as const;
  scenario.given({ "courses/math": [opened, booked, paid] });
  await scenario.when(() => new School(scenario.client).release("math", "ada", due)).expect({});
});

await test("ten students compete for three seats", async (t) => {
  const node = await startNode(t);
  const school = new School(new Client(node.url, { types }));
  using folder = mkdtempDisposableSync(`${tmpdir()}/school-`);
  await school.createTopics();
  await school.open("math", 3, price);

  const book = (student: string) =>
    school.book("math", student, due).catch((error) => assert(error instanceof Refused));
  await Promise.all([..."abcdefghij"].map(book));
  await projectionOf(school.client, `${folder.path}/school.db`).catchUp();
  assert.equal(rowsOf(`${folder.path}/school.db`)[0], "courses math 0 49.90");
});
