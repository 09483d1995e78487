package io.quipu.client;

import java.util.Iterator;
import java.util.List;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/** Joins pages into a stream, which asks for a page only when it needs an item of it. */
final class Pages {
  private Pages() {}

  /** The stream ends when {@code after} returns null. */
  static <P, T> Stream<T> stream(P first, UnaryOperator<P> after, Function<P, List<T>> itemsOf) {
    Iterator<T> all =
        new Iterator<>() {
          private P page = first;
          private Iterator<T> items = itemsOf.apply(first).iterator();

          @Override
          public boolean hasNext() {
            while (!items.hasNext() && page != null) {
              page = after.apply(page);
              items = page == null ? items : itemsOf.apply(page).iterator();
            }
            return items.hasNext();
          }

          @Override
          public T next() {
            hasNext();
            return items.next();
          }
        };
    return StreamSupport.stream(
        Spliterators.spliteratorUnknownSize(all, Spliterator.ORDERED), false);
  }
}
