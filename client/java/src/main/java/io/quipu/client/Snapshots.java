package io.quipu.client;

/**
 * How a repository stores states.
 *
 * @param name only snapshots of this name are used; change it whenever evolve changes its result
 * @param type a record, or another class that Jackson reads and that has {@code equals}
 * @param every a load stores a snapshot if the key has so many events after its last one
 * @param topic null means TOPIC.snapshots
 */
public record Snapshots<S>(String name, Class<S> type, int every, String topic) {
  public Snapshots {
    if (name.isEmpty() || name.contains("\0") || every < 1) {
      throw new IllegalArgumentException("snapshots need a name, and every starts at 1");
    }
  }

  public Snapshots(String name, Class<S> type) {
    this(name, type, 100, null);
  }
}
