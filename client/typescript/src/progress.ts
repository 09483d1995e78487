// How far a handler is in one partition, as a commit's offset and metadata.
//
// The metadata (docs/formats/handled.md) says which events after the offset are finished, so that
// the partition's next owner skips them. The events of a sequence finish in order, so its first
// unfinished event stands for all its later ones.

const VERSION = "by-key/1";
/** The coordinator takes 4 KiB. A longer list is cut, which only makes its range shorter. */
const METADATA_CHARACTERS_MAX = 4_000;

export interface Committed {
  offset: number;
  metadata?: string;
}

export class Progress {
  /** The next offset to read. */
  position: number;
  /** Of the unfinished events' data. */
  characters = 0;
  /** By ascending offset. */
  readonly unfinished = new Map<number, { sequence: string; characters: number }>();
  #finishedEnd: number;
  /** The commit's offsets that no event has reached yet, and the sequences of the others. */
  #ahead: number[] = [];
  readonly #unfinishedEarlier = new Set<string>();

  /** Starts at the partition's last commit. */
  constructor(
    readonly topicId: string | null,
    public committed: Committed,
  ) {
    const { offset, metadata = "" } = committed;
    this.position = this.#finishedEnd = offset;
    const start = `${VERSION} ${topicId} ${offset}`;
    const steps = metadata.slice(start.length);
    if (metadata.startsWith(start) && /^(,[1-9]\d{0,14})+$/.test(steps)) {
      let listed = offset;
      this.#ahead = steps.split(",").map((step) => (listed += Number(step)));
    }
  }

  /** Takes the next event. Returns `false` if an earlier owner has finished it. */
  add(offset: number, sequence: string, characters: number): boolean {
    const [next] = this.#ahead;
    if (next !== undefined && offset >= next) {
      this.#unfinishedEarlier.add(sequence);
      this.#ahead.shift();
      // A listed event that was compacted or erased no longer tells which key is unfinished.
      if (offset > next) this.#ahead = [];
    } else if (next !== undefined && !this.#unfinishedEarlier.has(sequence)) {
      this.#finishedEnd = offset + 1;
      return false;
    }
    this.unfinished.set(offset, { sequence, characters });
    this.characters += characters;
    return true;
  }

  finish(offset: number): void {
    this.characters -= this.unfinished.get(offset)?.characters ?? 0;
    this.unfinished.delete(offset);
    this.#finishedEnd = Math.max(this.#finishedEnd, offset + 1);
  }

  /** The offset and metadata to commit, unless the coordinator has them. */
  uncommitted(): Committed | undefined {
    const [offset = this.position] = this.unfinished.keys();
    const metadata = this.#metadata();
    const isNew = metadata !== undefined && metadata !== this.committed.metadata;
    return isNew || offset > this.committed.offset ? { offset, metadata } : undefined;
  }

  #metadata(): string | undefined {
    const firsts = new Map<string, number>();
    for (const [offset, { sequence }] of this.unfinished) {
      if (offset < this.#finishedEnd && !firsts.has(sequence)) firsts.set(sequence, offset);
    }
    if (!firsts.size || !this.topicId) return;
    const offsets = [...firsts.values(), this.#finishedEnd];
    let text = `${VERSION} ${this.topicId} ${offsets[0]}`;
    for (let at = 1; at < offsets.length && text.length < METADATA_CHARACTERS_MAX; at++) {
      text += `,${offsets[at]! - offsets[at - 1]!}`;
    }
    return text;
  }
}
