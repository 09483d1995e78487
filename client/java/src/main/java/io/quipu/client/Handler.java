package io.quipu.client;

/** Handles an event of {@link Client#process}. Several threads call it at once. */
@FunctionalInterface
public interface Handler {
  void handle(Event event) throws Exception;
}
