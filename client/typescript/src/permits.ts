// Limits how much work runs at the same time. Work that waits starts in the order of its arrival.

export class Permits {
  #free: number;
  /** With the count of permits that each needs. */
  readonly #waiting = new Map<() => void, number>();

  constructor(readonly count: number) {
    this.#free = count;
  }

  async during<T>(count: number, work: () => Promise<T>): Promise<T> {
    await new Promise<void>((wake) => (this.#waiting.set(wake, count), this.#admit()));
    try {
      return await work();
    } finally {
      this.#free += count;
      this.#admit();
    }
  }

  #admit(): void {
    for (const [wake, count] of this.#waiting) {
      if (count > this.#free) return;
      this.#free -= count;
      this.#waiting.delete(wake);
      wake();
    }
  }
}
