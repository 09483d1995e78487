package io.quipu.client;

import static io.quipu.client.QuipuException.problemOf;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.Arrays;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** Asks an OAuth issuer for tokens, as a service does. Give it to {@link ClientBuilder#token}. */
public final class ClientCredentials implements Callable<String> {
  private static final long FETCH_SECONDS = 20;

  private final HttpClient http;
  private final HttpRequest request;

  public ClientCredentials(String tokenUrl, String clientId, String clientSecret) {
    this(tokenUrl, clientId, clientSecret, "", HttpClient.newHttpClient());
  }

  /** An empty scope is left out. */
  public ClientCredentials(
      String tokenUrl, String clientId, String clientSecret, String scope, HttpClient http) {
    URI url = URI.create(tokenUrl);
    if (!"https".equals(url.getScheme())
        && !Arrays.asList("localhost", "127.0.0.1", "[::1]").contains(url.getHost())) {
      throw new IllegalArgumentException("an issuer's URL needs https");
    }
    String login = Call.encode(clientId) + ":" + Call.encode(clientSecret);
    String more = scope.isEmpty() ? "" : "&scope=" + Call.encode(scope);
    this.http = http;
    this.request =
        HttpRequest.newBuilder(url)
            .version(HttpClient.Version.HTTP_1_1)
            .header("Authorization", "Basic " + Json.base64(login.getBytes(UTF_8)))
            .header("Content-Type", "application/x-www-form-urlencoded")
            .POST(BodyPublishers.ofString("grant_type=client_credentials" + more))
            .build();
  }

  @Override
  public String call() throws Exception {
    CompletableFuture<HttpResponse<byte[]>> sent =
        http.sendAsync(request, BodyHandlers.ofByteArray());
    HttpResponse<byte[]> response;
    try {
      response = sent.get(FETCH_SECONDS, TimeUnit.SECONDS);
    } finally {
      sent.cancel(true);
    }
    int status = response.statusCode();
    if (status == 200) {
      return Json.parse(response.body()).required("access_token").asString();
    }
    String said =
        "%s answers %s: %.300s"
            .formatted(request.uri(), status, new String(response.body(), UTF_8));
    if (status >= 500 || status == 429) {
      throw new IOException(said);
    }
    throw new QuipuException.Access(
        problemOf("UNAUTHENTICATED", "can't get a token: " + said, false, false)
            .put("status", 401));
  }
}
