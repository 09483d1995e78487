// Two subscribers each get their type of event, also those from while they were down.

import { Client } from "quipu-client";

const client = new Client();
await client.createTopic("shop");

function subscribe(group: string, where: string, count: number) {
  const stop = new AbortController();
  const options = { group, where, signal: stop.signal };
  return client.consume<{ order: number }>("shop", options, (event) => {
    console.log(group, event.type, event.data.order, event.id, event.time);
    if (--count === 0) stop.abort();
  });
}

for (const orders of [[1], [2, 3]]) {
  for (const order of orders) {
    const events = ["placed", "paid"].map((type) => ({ type, data: { order } }));
    await client.append("shop", events);
  }
  await subscribe("billing", 'type == "placed"', orders.length);
  await subscribe("shipping", 'type == "paid"', orders.length);
}
