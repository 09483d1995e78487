// Loads an aggregate, decides, and appends if it is unchanged.

import type { Client, Key } from "./client.js";
import { ConflictError } from "./errors.js";
import type { Event, NewEvent, State } from "./events.js";
import { backOff } from "./transport.js";

/** The aggregates of a topic with `keys=indexed`. */
export class Repository<S, Data = unknown> {
  /** `initial` makes the state before the first event, and `evolve` returns the next state. */
  constructor(
    private readonly client: Client,
    private readonly topic: string,
    private readonly initial: () => S,
    private readonly evolve: (state: S, event: Event<Data>) => S,
  ) {}

  load(key: Key): Promise<State<S>> {
    return this.advance(key, { state: this.initial(), version: 0 });
  }

  /**
   * Appends what `decide` returns for the current state, and returns the new version. After a
   * conflict `decide` is called again, so it must not change the state.
   */
  async execute(
    key: Key,
    decide: (state: S) => NewEvent<Data>[] | Promise<NewEvent<Data>[]>,
  ): Promise<number> {
    const deadline = performance.now() + this.client.timeoutMs;
    let loaded = await this.load(key);
    for (let attempt = 0; ; attempt++) {
      const events = await decide(loaded.state);
      if (events.length === 0) return loaded.version;
      try {
        const options = { key, expectedVersion: loaded.version };
        return (await this.client.append(this.topic, events, options)).version ?? loaded.version;
      } catch (error) {
        if (!(error instanceof ConflictError) || performance.now() >= deadline) throw error;
      }
      await backOff(attempt, 200);
      loaded = await this.advance(key, loaded);
    }
  }

  private async advance(key: Key, known: State<S>): Promise<State<S>> {
    const { events, version } = await this.client.load<Data>(this.topic, key, {
      after: known.version,
    });
    return {
      state: events.reduce((state, event) => this.evolve(state, event), known.state),
      version,
    };
  }
}
