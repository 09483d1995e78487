package io.quipu.client;

/** A handler of {@link Client#process} throws this if no further attempt can succeed. */
public class PermanentException extends RuntimeException {
  public PermanentException(String message) {
    super(message);
  }

  public PermanentException(String message, Throwable cause) {
    super(message, cause);
  }
}
