package io.quipu.client;

import java.time.Duration;
import java.util.function.Consumer;

/** A group's member for one topic. Immutable: each method returns a changed copy. */
public final class Subscription implements Cloneable {
  final String topic;
  final String group;
  String where;
  String from = "earliest";
  String name;
  Duration sessionTimeout = Duration.ofSeconds(30);
  int atOnce = 16;
  int attempts = 5;
  Duration backoff = Duration.ofMillis(500);
  boolean waitsAfterFailure = true;

  private Subscription(String topic, String group) {
    this.topic = topic;
    this.group = group;
  }

  public static Subscription of(String topic, String group) {
    return new Subscription(topic, group);
  }

  /** A filter in CEL. */
  public Subscription where(String filter) {
    return with(it -> it.where = filter);
  }

  /** Where a new group begins, as in {@link Read#from(String)}. */
  public Subscription from(String position) {
    return with(it -> it.from = position);
  }

  /** After a crash, a process with the same name gets the partitions back at once. */
  public Subscription name(String member) {
    return with(it -> it.name = member);
  }

  /** For a consumer, one event may take half of it. Default: 30 s. */
  public Subscription sessionTimeout(Duration time) {
    return with(it -> it.sessionTimeout = time);
  }

  /** For {@link Client#process}: the number of its threads. Default: 16. */
  public Subscription atOnce(int count) {
    return with(it -> it.atOnce = positive(count));
  }

  /** For {@link Client#process}: the calls before an event becomes a dead letter. Default: 5. */
  public Subscription attempts(int count) {
    return with(it -> it.attempts = positive(count));
  }

  /**
   * For {@link Client#process}: the first pause between attempts, which doubles. Default: 0.5 s.
   */
  public Subscription backoff(Duration time) {
    return with(it -> it.backoff = time);
  }

  /** For {@link Client#process}: a key's later events don't wait behind its dead letter. */
  public Subscription continueAfterFailure() {
    return with(it -> it.waitsAfterFailure = false);
  }

  private static int positive(int count) {
    if (count < 1) {
      throw new IllegalArgumentException("atOnce and attempts start at 1");
    }
    return count;
  }

  private Subscription with(Consumer<Subscription> change) {
    try {
      Subscription copy = (Subscription) clone();
      change.accept(copy);
      return copy;
    } catch (CloneNotSupportedException error) {
      throw new AssertionError("it is Cloneable", error);
    }
  }
}
