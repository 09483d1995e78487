package io.quipu.client;

import java.util.function.Supplier;

/**
 * A state, and what shows whether the key still has its events.
 *
 * @param state makes a copy that its caller may change
 * @param lastEvent a digest
 */
record Known<S>(
    Supplier<S> state,
    long version,
    String lastEvent,
    String topicId,
    String loadToken,
    long snapshotVersion) {}
