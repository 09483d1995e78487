// The command line of the school.

import { Decimal } from "decimal.js";
import { Client } from "quipu-client";
import { type SchoolEvent, types } from "./events.ts";
import { projectionOf, rowsOf } from "./read-model.ts";
import { Refused, School } from "./school.ts";

const client = new Client(undefined, { types });
const [school, projection] = [new School(client), projectionOf(client, "school.db")];

async function release({ type, data }: SchoolEvent) {
  if (type === "payment.overdue") await school.release(data.course, data.student, data.due);
}

function serve() {
  const stop = new AbortController();
  const { signal } = stop;
  process.once("SIGINT", () => stop.abort());
  return Promise.all([
    projection.run({ signal }),
    client.process("overdue", { group: "release", signal }, release),
  ]);
}

const commands: Record<string, (...words: string[]) => unknown> = {
  init: () => school.createTopics(),
  serve,
  open: (course, seats, price) => school.open(course, Number(seats), new Decimal(price)),
  book: (course, student, seconds) =>
    school.book(course, student, new Date(Date.now() + 1000 * Number(seconds))),
  pay: (course, student) => school.pay(course, student),
  async show() {
    await projection.wait();
    console.log(rowsOf("school.db").join("\n"));
  },
  rebuild: () => projection.rebuild(),
};

const [name, ...words] = process.argv.slice(2);
try {
  if (commands[name]?.length === words.length) await commands[name](...words);
  else {
    console.error("school init | serve | show | rebuild");
    console.error(
      "school open COURSE SEATS PRICE | book COURSE STUDENT SECONDS | pay COURSE STUDENT",
    );
    process.exitCode = 1;
  }
} catch (error) {
  if (!(error instanceof Refused)) throw error;
  console.log("refused:", error.message);
}
