// 16 writers withdraw from one account at once, and it is never overdrawn.

import { Client, type Event, Repository } from "quipu-client";

const client = new Client();
const key = `account-${crypto.randomUUID()}`;
await client.createTopic("bank", { settings: { keys: "indexed" } });

const evolve = (balance: number, event: Event<{ amount: number }>) => balance + event.data.amount;
const accounts = new Repository(client, "bank", () => 0, evolve);
const withdraw = (balance: number) =>
  balance >= 30 ? [{ type: "withdrawn", data: { amount: -30 } }] : [];

await client.append("bank", { type: "opened", data: { amount: 400 } }, { key, expectedVersion: 0 });
await Promise.all(Array.from({ length: 16 }, () => accounts.execute(key, withdraw)));
const account = await accounts.load(key);
console.log(`balance ${account.state} at version ${account.version}`);
