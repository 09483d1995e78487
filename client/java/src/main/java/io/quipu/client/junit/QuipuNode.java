package io.quipu.client.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.quipu.client.Client;
import io.quipu.client.ClientBuilder;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeAllCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

/**
 * A JUnit extension that gives each test an empty node: a process of {@code quipud --dev} on free
 * ports. In a static field, the tests of a class share one. The program is $QUIPUD, or else {@code
 * quipud} on the PATH.
 *
 * <pre>{@code @RegisterExtension final QuipuNode node = new QuipuNode();}</pre>
 */
public final class QuipuNode
    implements BeforeAllCallback, BeforeEachCallback, AfterEachCallback, AfterAllCallback {
  private static final long WAIT_SECONDS = 30;
  private static final int LOG_CHARACTERS_MAX = 2000;

  private Process process;
  private JsonNode addresses;

  /** The id of the test or class that has started the node, and stops it. */
  private String owner;

  /** The options of a client of this node. */
  public ClientBuilder client() {
    return Client.builder().urls(url());
  }

  public String url() {
    return address("http");
  }

  /** For Kafka's clients, as "host:port". */
  public String kafka() {
    return address("kafka");
  }

  @Override
  public void beforeAll(ExtensionContext context) throws Exception {
    beforeEach(context);
  }

  @Override
  public synchronized void beforeEach(ExtensionContext context) throws Exception {
    if (owner == null) {
      owner = context.getUniqueId();
      start();
    }
  }

  @Override
  public synchronized void afterEach(ExtensionContext context) throws InterruptedException {
    if (context.getUniqueId().equals(owner)) {
      owner = null;
      addresses = null;
      stop();
    }
  }

  @Override
  public void afterAll(ExtensionContext context) throws InterruptedException {
    afterEach(context);
  }

  private synchronized String address(String protocol) {
    if (addresses == null) {
      throw new IllegalStateException("the node runs only from @BeforeEach on; is it registered?");
    }
    return addresses.path(protocol).asString();
  }

  private void start() throws IOException {
    List<String> command = new ArrayList<>();
    command.addAll(List.of(System.getenv().getOrDefault("QUIPUD", "quipud"), "--dev"));
    Stream.of("", "api-", "kafka-").forEach(it -> command.add("--" + it + "listen=127.0.0.1:0"));
    Path log = Files.createTempFile("quipud", ".log");
    try {
      process = new ProcessBuilder(command).redirectError(log.toFile()).start();
      CompletableFuture<Void> watch =
          new CompletableFuture<Void>().completeOnTimeout(null, WAIT_SECONDS, TimeUnit.SECONDS);
      watch.thenRun(process::destroyForcibly);
      String line = process.inputReader(UTF_8).readLine();
      watch.cancel(false);
      if (line == null) {
        String text = new String(Files.readAllBytes(log), UTF_8);
        String end = text.substring(Math.max(0, text.length() - LOG_CHARACTERS_MAX));
        throw new IOException("quipud did not start: " + end);
      }
      addresses = new ObjectMapper().readTree(line);
    } finally {
      Files.delete(log);
    }
  }

  /** The node deletes its data when it is terminated. */
  private void stop() throws InterruptedException {
    if (process != null) {
      process.destroy();
      if (!process.waitFor(WAIT_SECONDS, TimeUnit.SECONDS)) {
        process.destroyForcibly();
      }
    }
  }
}
