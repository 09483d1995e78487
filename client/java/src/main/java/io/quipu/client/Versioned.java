package io.quipu.client;

/**
 * Something about a key, with the key's version.
 *
 * @param version 0 for a key that was never written
 */
public record Versioned<T>(T value, long version) {}
