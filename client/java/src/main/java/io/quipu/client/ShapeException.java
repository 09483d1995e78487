package io.quipu.client;

/** An event's data does not fit the class that it is read as. */
public final class ShapeException extends RuntimeException {
  ShapeException(String place, Exception cause) {
    super(place + ": " + cause.getMessage(), cause);
  }
}
