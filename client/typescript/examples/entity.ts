// Stores, reads, updates and deletes an entity by its id. Its history stays.

import { Client } from "quipu-client";

type User = { name: string; city: string };
const client = new Client();
const key = `user-${crypto.randomUUID()}`;
await client.createTopic("users", { settings: { keys: "indexed" } });

const created = { type: "created", data: { name: "Ada", city: "London" } };
await client.append("users", created, { key, expectedVersion: 0 });
await client.append("users", { type: "updated", data: { city: "Turin" } }, { key });
const { state, version } = await client.state<User>("users", key);
console.log(state.name, "lives in", state.city);

await client.append("users", { type: "deleted", data: null }, { key, expectedVersion: version });
console.log((await client.state("users", key)).state === null ? "deleted" : "still there");
console.log("history:", ...(await client.load("users", key)).events.map((event) => event.type));
console.log("first city:", (await client.state<User>("users", key, { at: 1 })).state.city);
