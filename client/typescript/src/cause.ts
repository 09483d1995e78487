// The cause that new events name by themselves. A browser can't carry it across an `await`.

import type { Event } from "./events.js";

type Cause = Event | string;

interface Storage {
  getStore(): Cause | undefined;
  run<T>(cause: Cause, work: () => T): T;
}

const { process } = globalThis as {
  process?: { getBuiltinModule?(name: string): { AsyncLocalStorage: new () => Storage } };
};
/** Not an import, so that a bundler for browsers does not look for the module. */
const hooks = process?.getBuiltinModule?.("node:async_hooks");
const storage = hooks && new hooks.AsyncLocalStorage();

export function currentCause(): Cause | undefined {
  return storage?.getStore();
}

/** Links the events that `work` appends to an event, or to the id of a request. */
export async function causedBy<T>(cause: Cause, work: () => T): Promise<Awaited<T>> {
  return await (storage ? storage.run(cause, work) : work());
}
