package io.quipu.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;
import java.util.Base64;
import java.util.HexFormat;
import tools.jackson.databind.JsonNode;

/** A key of any bytes. Calls take it in place of a String. */
public final class BinaryKey implements CharSequence {
  private final byte[] bytes;

  public BinaryKey(byte[] bytes) {
    this.bytes = bytes.clone();
  }

  public byte[] bytes() {
    return bytes.clone();
  }

  @Override
  public int length() {
    return toString().length();
  }

  @Override
  public char charAt(int index) {
    return toString().charAt(index);
  }

  @Override
  public CharSequence subSequence(int start, int end) {
    return toString().subSequence(start, end);
  }

  /** The bytes in hex. */
  @Override
  public String toString() {
    return HexFormat.of().formatHex(bytes);
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof BinaryKey key && Arrays.equals(bytes, key.bytes);
  }

  @Override
  public int hashCode() {
    return Arrays.hashCode(bytes);
  }

  static byte[] bytesOf(CharSequence key) {
    return key instanceof BinaryKey it ? it.bytes : checked(key.toString()).getBytes(UTF_8);
  }

  /** Equal for two keys with the same bytes. */
  static BinaryKey of(CharSequence key) {
    return new BinaryKey(bytesOf(key));
  }

  /** The key of an answer: a String if it is UTF-8, and null if there is none. */
  static CharSequence in(JsonNode json) {
    String encoded = json.path("key_base64").stringValue(null);
    return encoded == null
        ? json.path("key").stringValue(null)
        : new BinaryKey(Base64.getDecoder().decode(encoded));
  }

  /** Java would write a lone surrogate as "?", and so give two keys the same bytes. */
  static String checked(String text) {
    if (text.codePoints().anyMatch(it -> Character.getType(it) == Character.SURROGATE)) {
      throw new IllegalArgumentException("a key or name has half of a surrogate pair");
    }
    return text;
  }
}
