// Handles the events of different keys concurrently, with retries and dead letters.
//
// A poll rereads from the commits and releases partitions at once. So a member reads ahead by its
// own cursor, polls only to keep its session, and ends its work BEFORE a poll that may release.

import { checkOptions, refuseUnrun, withStack } from "./arguments.js";
import { DeadLetters, originOf, type PageJson, sequenceOf } from "./dead-letters.js";
import { segment, uuid } from "./encoding.js";
import { NotFoundError, PermanentError, QuipuError, UnavailableError } from "./errors.js";
import { type Event, type EventJson, eventOf, position } from "./events.js";
import { commit, CONSUME_OPTIONS, type ConsumeOptions, leave } from "./group.js";
import { stringifyJson } from "./json.js";
import { Progress } from "./progress.js";
import { describeTopic } from "./topic.js";
import type { Transport } from "./transport.js";

export interface ProcessOptions extends ConsumeOptions {
  /** How many calls of the handler run at the same time. Default: 16. */
  atOnce?: number;
  /** How often the handler may throw before an event becomes a dead letter. Default: 5. */
  attempts?: number;
  /** The pause after the first failure; it doubles, up to a minute. Default: 500. */
  backoffMs?: number;
  /** What the later events of a dead letter's key do. Default: `"wait"`. */
  afterFailure?: "wait" | "continue";
}

interface GroupJson {
  members: { id: string }[];
  partitions: {
    topic: string;
    partition: number;
    committed_offset: number | null;
    member_id: string;
  }[];
}

interface OffsetsJson {
  offsets: { topic: string; partition: number; metadata?: string }[];
}

interface Committer {
  member_id: string;
  generation: number;
}

/** How often a member commits, polls, and looks for dead letters to handle. */
const TICK_MS = 1_000;
/** Reading pauses at this many unfinished events, or characters of their data. */
const UNFINISHED_MAX = 20_000;
const UNFINISHED_CHARACTERS_MAX = 64 << 20;
/** A key that is working through its dead letters stores new events behind them from this count on. */
const QUEUED_BEHIND_LETTERS_MAX = 100;

export class Processor<Data> {
  readonly letters: DeadLetters;
  readonly #options;
  readonly #group: string;
  readonly #member: string;
  #halt = new AbortController();
  #failure?: { error: unknown };
  /** The topic was restored or created again since the positions were read. */
  #isReplaced = false;
  /** The member's partitions, and its id and generation when it got them. */
  readonly #progress = new Map<number, Progress>();
  #committer?: Committer;
  readonly #queues = new Map<string, EventJson[]>();
  readonly #tasks = new Set<Promise<void>>();
  /** The calls that wait for one of the `atOnce` places, and those that pause. */
  readonly #waiting = new Set<() => void>();
  readonly #pausing = new Set<() => void>();
  #freePlaces: number;

  constructor(
    readonly transport: Transport,
    readonly topic: string,
    options: ProcessOptions,
    readonly handle: (event: Event<Data>) => unknown,
  ) {
    checkOptions("process", options, `${CONSUME_OPTIONS} atOnce attempts backoffMs afterFailure`);
    const { atOnce = 16, attempts = 5, backoffMs = 500, afterFailure = "wait" } = options;
    const { group, name = uuid(), where, start, sessionTimeoutMs = 30_000, signal } = options;
    if (typeof handle !== "function") throw new TypeError("a handler is a function");
    if (!group) throw new TypeError("process needs a group");
    if (!(atOnce >= 1 && attempts >= 1 && ["wait", "continue"].includes(afterFailure))) {
      throw new RangeError("atOnce and attempts start at 1; afterFailure is wait or continue");
    }
    const inOrder = afterFailure === "wait";
    this.#options = { attempts, backoffMs, inOrder, where, start, sessionTimeoutMs, signal };
    this.#freePlaces = atOnce;
    this.#group = `/v1/groups/${segment(group)}`;
    this.#member = `${this.#group}/members/${segment(name)}`;
    this.letters = new DeadLetters(transport, group, topic);
  }

  async run(): Promise<void> {
    const { signal } = this.#options;
    const serve = async () => {
      this.#failure = undefined;
      while (!signal?.aborted) await this.#serveAssignment();
    };
    try {
      await this.transport.outlasting(serve);
    } finally {
      await leave(this.transport, this.#member);
    }
  }

  /** Works until the assignment may change, or the cluster is unavailable. */
  async #serveAssignment(): Promise<void> {
    const { signal, sessionTimeoutMs, inOrder } = this.#options;
    const described = await describeTopic(this.transport, this.topic);
    // An outage may have prevented the last assignment's commit, which is about one topic only.
    if (described.id === this.letters.described?.id) await this.#commitFinished();
    this.#progress.clear();
    [this.letters.described, this.#isReplaced] = [described, false];
    const committer = await this.#heartbeat();
    const [group, metadata] = [await this.#describe(), await this.#metadata()];
    const hasChanged = async () =>
      stringifyJson(await this.#heartbeat()) !== stringifyJson(committer);
    // Only an unchanged generation shows that these partitions are those of `committer`.
    if (await hasChanged()) return;
    const members = membersOf(group);
    for (const { topic, partition, committed_offset: offset, member_id } of group.partitions) {
      if (topic !== this.topic || member_id !== committer.member_id || offset === null) continue;
      const committed = { offset, metadata: metadata.get(partition) };
      this.#progress.set(partition, new Progress(described.id, committed));
    }
    [this.#committer, this.#halt] = [committer, new AbortController()];
    // The earlier owner of a partition may have written dead letters.
    await this.letters.refresh();
    const halt = () => this.#haltNow();
    signal?.addEventListener("abort", halt);
    this.#spawn(this.#read());
    try {
      while (!signal?.aborted) {
        for (const sequence of this.letters.bySequence.keys()) {
          const isDue = this.letters.nextDue(sequence, inOrder) !== undefined;
          if (isDue && this.#progress.has(parseInt(sequence))) this.#enqueue(sequence, []);
        }
        await this.#pause(Math.min(TICK_MS, sessionTimeoutMs / 3));
        if (this.#failure || this.#isReplaced || signal?.aborted) break;
        await this.#commitFinished();
        if (membersOf(await this.#describe()) !== members) break;
        if (await hasChanged()) break;
        await this.letters.refresh();
      }
    } finally {
      signal?.removeEventListener("abort", halt);
      halt();
      await Promise.all(this.#tasks);
      if (this.#isReplaced) this.#progress.clear();
      await this.#commitFinished().catch((error: unknown) => {
        if (!(error instanceof UnavailableError)) throw error;
        this.transport.warn(`the last handled events are not committed yet: ${error.message}`);
      });
    }
    if (this.#failure) throw this.#failure.error;
  }

  #haltNow(): void {
    this.#halt.abort();
    this.#pausing.forEach((wake) => wake());
  }

  async #read(): Promise<void> {
    if (!this.#progress.size) return;
    const { signal } = this.#halt;
    const read = (more: object, waitMs = 0) => {
      const partitions = [...this.#progress.keys()].join();
      const query = { partitions, where: this.#options.where, wait_ms: waitMs, ...more };
      const path = `/v1/topics/${segment(this.topic)}/events`;
      return this.transport.call<PageJson>("GET", path, { query, waitMs, signal });
    };
    // A cursor is the topic's number, and each partition with its offset.
    const topicNumber = parseInt((await read({ from: "latest", limit: 1 })).cursor);
    const { id } = await describeTopic(this.transport, this.topic);
    this.#isReplaced = id !== this.letters.described?.id;
    let cursor = `${topicNumber}`;
    this.#progress.forEach(({ position }, partition) => (cursor += `_${partition}.${position}`));
    while (!signal.aborted && !this.#isReplaced) {
      const all = [...this.#progress.values()];
      const count = all.reduce((sum, it) => sum + it.unfinished.size, 0);
      const characters = all.reduce((sum, it) => sum + it.characters, 0);
      if (count >= UNFINISHED_MAX || characters >= UNFINISHED_CHARACTERS_MAX) {
        await this.#pause(20);
        continue;
      }
      const page = await read({ cursor }, 5_000);
      this.#isReplaced = parseInt(page.cursor) !== topicNumber;
      if (this.#isReplaced) return;
      for (const event of page.events) {
        const [sequence, size] = [sequenceOf(event), sizeOf(event.data ?? event.data_base64)];
        const isNew = this.#progress.get(event.partition)!.add(event.offset, sequence, size);
        if (isNew) this.#enqueue(sequence, [event]);
      }
      cursor = page.cursor;
      for (const pair of cursor.split("_").slice(1)) {
        const [partition, offset] = pair.split(".").map(Number) as [number, number];
        this.#progress.get(partition)!.position = offset;
      }
    }
  }

  /** Each sequence with a queue has one task, which ends when nothing is left to do. */
  #enqueue(sequence: string, events: EventJson[]): void {
    if (this.#queues.get(sequence)?.push(...events) !== undefined) return;
    this.#queues.set(sequence, events);
    const work = async () => {
      try {
        // No await may come between the check for more work and the queue's removal.
        for (let step; !this.#halt.signal.aborted && (step = this.#step(sequence, events));) {
          for (const it of await step) this.#progress.get(it.partition)!.finish(it.offset);
        }
      } catch (error) {
        // The sequence's later events must not overtake the one that is left unfinished.
        this.#haltNow();
        throw error;
      } finally {
        this.#queues.delete(sequence);
      }
    };
    this.#spawn(work());
  }

  /** Starts the sequence's next step, which returns the events that it has finished. */
  #step(sequence: string, queue: EventJson[]): Promise<EventJson[]> | undefined {
    const { inOrder } = this.#options;
    const isLetter = (event: EventJson) => this.letters.has(sequence, event);
    const [next, due] = [queue[0], this.letters.nextDue(sequence, inOrder)];
    const waits = inOrder && next && this.letters.hasBefore(sequence, next.offset);
    // An event comes again after a crash, although it is a dead letter already.
    if (next && isLetter(next)) return Promise.resolve(queue.splice(0, 1));
    if (due && !(waits && queue.length >= QUEUED_BEHIND_LETTERS_MAX)) {
      return this.letters.get(sequence, due).then(async (letter) => {
        const isHandled = letter && (await this.#attempt(letter.event, letter.attempts));
        if (isHandled) await this.letters.write([letter.event]);
        return [];
      });
    }
    if (waits) {
      const count = queue.findIndex(isLetter);
      const events = queue.splice(0, count < 0 ? queue.length : count);
      const letters = events.map((event) => ({
        status: "waiting" as const,
        attempts: 0,
        error: "",
        event: this.letters.identified(event),
      }));
      return this.letters.write(letters).then(() => events);
    }
    return next && this.#attempt(this.letters.identified(queue.shift()!), 0).then(() => [next]);
  }

  /** Returns whether the handler has succeeded. If not, the event is a dead letter. */
  async #attempt(event: EventJson, earlierAttempts: number): Promise<boolean> {
    const { attempts, backoffMs } = this.#options;
    for (let attempt = 1; ; attempt++) {
      if (this.#freePlaces-- <= 0) await new Promise<void>((wake) => this.#waiting.add(wake));
      let success, failure;
      try {
        // A copy, since the handler may change its data.
        if (!this.#halt.signal.aborted)
          success = { result: await this.handle(eventOf(structuredClone(event))) };
      } catch (error) {
        failure = { error };
      } finally {
        this.#freePlaces++;
        const [wake] = this.#waiting;
        if (wake && this.#waiting.delete(wake)) wake();
      }
      // A refusal ends `process`: it is the program's fault, and no event's.
      if (success) return (refuseUnrun(success.result), true);
      if (!failure) throw this.#halt.signal.reason;
      if (attempt >= attempts || failure.error instanceof PermanentError) {
        const error = withStack(failure.error)
          .slice(0, 2_000)
          .replace(/\p{Cs}/gu, "?");
        await this.letters.write([
          { status: "failed", attempts: earlierAttempts + attempt, error, event },
        ]);
        this.transport.warn(`${originOf(event)} is a dead letter: ${error}`);
        return false;
      }
      const pauseMs = Math.min(backoffMs * 2 ** (attempt - 1), Math.max(backoffMs, 60_000));
      await this.#pause(pauseMs * (1 - Math.random() / 4));
    }
  }

  async #commitFinished(): Promise<void> {
    const offsets = [...this.#progress].flatMap(([partition, progress]) => {
      const uncommitted = progress.uncommitted();
      return uncommitted ? [{ topic: this.topic, partition, ...uncommitted }] : [];
    });
    // A poll commits past what a filter leaves out, so each of these may be behind by itself.
    for (const some of this.#options.where ? offsets.map((it) => [it]) : [offsets]) {
      await commit(this.transport, this.#group, { ...this.#committer, offsets: some });
    }
    for (const it of offsets) this.#progress.get(it.partition)!.committed = it;
  }

  /** Of each partition's last commit. An older node does not tell it. */
  async #metadata(): Promise<Map<number, string | undefined>> {
    const call = this.transport.call<OffsetsJson>("GET", `${this.#group}/offsets`);
    const { offsets } = await call.catch((error: unknown) => {
      if (!(error instanceof NotFoundError)) throw error;
      return { offsets: [] };
    });
    const own = offsets.filter(({ topic }) => topic === this.topic);
    return new Map(own.map(({ partition, metadata }) => [partition, metadata]));
  }

  async #heartbeat(): Promise<Committer> {
    const { where, start, sessionTimeoutMs: session_timeout_ms } = this.#options;
    const poll = { topic: this.topic, where, from: position(start), session_timeout_ms };
    const body = stringifyJson({ ...poll, limit: 1, wait_ms: 0 });
    const path = `${this.#member}/poll`;
    const { commit } = await this.transport.call<{ commit: Committer }>("POST", path, { body });
    return { member_id: commit.member_id, generation: commit.generation };
  }

  #describe(): Promise<GroupJson> {
    return this.transport.call<GroupJson>("GET", this.#group).catch((error: unknown) => {
      if (!(error instanceof QuipuError && error.code === "UNKNOWN_GROUP")) throw error;
      return { members: [], partitions: [] };
    });
  }

  /** Ends early if the member halts. */
  #pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = () => (clearTimeout(timer), this.#pausing.delete(wake), resolve());
      const timer = setTimeout(wake, this.#halt.signal.aborted ? 0 : ms);
      this.#pausing.add(wake);
    });
  }

  #spawn(work: Promise<void>): void {
    const noteFailure = (error: unknown) => {
      if (!this.#halt.signal.aborted || error !== this.#halt.signal.reason)
        this.#failure ??= { error };
    };
    const task: Promise<void> = work.catch(noteFailure).finally(() => this.#tasks.delete(task));
    this.#tasks.add(task);
  }
}

/** A partition is revoked only when this changes. */
function membersOf({ members, partitions }: GroupJson): string {
  return `${members.map(({ id }) => id).join()} ${partitions.length}`;
}

/** Roughly the characters of a value as JSON. */
function sizeOf(value: unknown): number {
  if (typeof value !== "object" || !value) return typeof value === "string" ? value.length : 8;
  return Object.values(value).reduce((sum: number, it) => sum + 8 + sizeOf(it), 0);
}
