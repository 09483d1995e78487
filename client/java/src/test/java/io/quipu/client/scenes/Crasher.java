package io.quipu.client.scenes;

import io.quipu.client.Client;
import io.quipu.client.Handler;
import io.quipu.client.Subscription;

/** A handler of the group that has its topic's name, which kills its process at the event 3. */
public final class Crasher {
  private Crasher() {}

  static void main(String[] arguments) {
    String pid = String.valueOf(ProcessHandle.current().pid());
    Handler handler =
        event -> {
          if (event.data().equals(3)) {
            new ProcessBuilder("sh", "-c", "kill -9 " + pid).start().waitFor();
            Thread.sleep(60_000);
          }
        };
    Subscription subscription = Subscription.of(arguments[0], arguments[0]).name("w").attempts(2);
    Client.builder().build().process(subscription, () -> false, handler);
  }
}
