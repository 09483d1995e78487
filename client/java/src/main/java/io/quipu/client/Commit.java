package io.quipu.client;

import tools.jackson.databind.node.ObjectNode;

/** Stands for the event that a consumer is handling. {@link Client#appendAtomic} commits it. */
public final class Commit {
  final ObjectNode json;

  Commit(ObjectNode json) {
    this.json = json;
  }
}
