package io.quipu.client;

import java.time.Duration;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.BooleanSupplier;

/** Random pauses that grow. An interrupt ends a pause with a {@link CancellationException}. */
final class Backoff {
  private final long millisMax;
  private long millis = 5;

  Backoff(long millisMax) {
    this.millisMax = millisMax;
  }

  void pause() {
    sleep(ThreadLocalRandom.current().nextLong(millis + 1));
    millis = Math.min(2 * millis, millisMax);
  }

  static void sleep(long millis) {
    try {
      Thread.sleep(millis);
    } catch (InterruptedException _) {
      throw cancelled();
    }
  }

  /** Keeps the thread's flag, which catching the interrupt has cleared. */
  static CancellationException cancelled() {
    Thread.currentThread().interrupt();
    return new CancellationException("the thread was interrupted");
  }

  /** Tells whether so much time has passed since this call. */
  static BooleanSupplier deadline(Duration time) {
    long start = System.nanoTime();
    return () -> Duration.ofNanos(System.nanoTime() - start).compareTo(time) >= 0;
  }
}
