package io.quipu.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.net.http.HttpClient;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** The options of a {@link Client}. */
public final class ClientBuilder {
  private static final System.Logger LOG = System.getLogger(Client.class.getPackageName());

  final Map<String, String> headers = new TreeMap<>();
  final HttpClient.Builder http =
      HttpClient.newBuilder()
          .version(HttpClient.Version.HTTP_1_1)
          .connectTimeout(Duration.ofSeconds(2));
  List<String> urls;
  Callable<String> tokens;
  Duration timeout = Duration.ofSeconds(30);
  EventTypes types = EventTypes.of();
  Consumer<String> onWarning = warning -> LOG.log(System.Logger.Level.WARNING, warning);

  ClientBuilder() {}

  /** Nodes or a load balancer, also with commas. Default: $QUIPU_URL, or a local cluster. */
  public ClientBuilder urls(String... given) {
    String[] each = String.join(",", given).strip().split("[\\s,]+");
    urls = Stream.of(each).map(url -> url.replaceAll("/+$", "")).toList();
    if (urls.isEmpty() || !urls.stream().allMatch(url -> url.matches("https?://.+"))) {
      throw new IllegalArgumentException("a URL begins with http:// or https://");
    }
    return this;
  }

  public ClientBuilder password(String user, String password) {
    return login("Basic " + Json.base64((user + ":" + password).getBytes(UTF_8)));
  }

  /** A login, unlike {@link Client#token}. */
  public ClientBuilder token(String token) {
    return login("Bearer " + RenewedToken.checked(token));
  }

  /** Calls {@code fetch} for each new token, on another thread; see {@link ClientCredentials}. */
  public ClientBuilder token(Callable<String> fetch) {
    headers.remove("Authorization");
    tokens = fetch;
    return this;
  }

  /** Trusts only the certificate authorities in this PEM file. */
  public ClientBuilder authority(Path pem) {
    try (InputStream file = Files.newInputStream(pem)) {
      KeyStore trusted = KeyStore.getInstance(KeyStore.getDefaultType());
      trusted.load(null, null);
      for (Certificate it : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
        trusted.setCertificateEntry("authority-" + trusted.size(), it);
      }
      if (trusted.size() == 0) {
        throw new CertificateException("it has no certificate");
      }
      TrustManagerFactory trust = TrustManagerFactory.getInstance("PKIX");
      trust.init(trusted);
      SSLContext context = SSLContext.getInstance("TLS");
      context.init(null, trust.getTrustManagers(), null);
      return ssl(context);
    } catch (IOException | GeneralSecurityException error) {
      throw new IllegalArgumentException("can't use " + pem + ": " + error, error);
    }
  }

  /** Replaces {@link #authority}, for example to present a client certificate. */
  public ClientBuilder ssl(SSLContext context) {
    http.sslContext(context);
    return this;
  }

  /** Names the program, for quotas and the audit. */
  public ClientBuilder clientId(String id) {
    headers.put("Quipu-Client-Id", id);
    return this;
  }

  /** How long a call is retried. Default: 30 s. */
  public ClientBuilder timeout(Duration time) {
    if (time.toMillis() < 1) {
      throw new IllegalArgumentException("a timeout starts at 1 ms");
    }
    timeout = time;
    return this;
  }

  public ClientBuilder types(EventTypes given) {
    types = given;
    return this;
  }

  /** Gets what a result leaves out, such as unreadable events. Default: the system's logger. */
  public ClientBuilder onWarning(Consumer<String> listener) {
    onWarning = listener;
    return this;
  }

  /** Connects to no node yet. */
  public Client build() {
    if (urls == null) {
      String named = System.getenv("QUIPU_URL");
      urls(named == null || named.isBlank() ? "http://127.0.0.1:9600" : named);
    }
    return new Client(new Session(this));
  }

  private ClientBuilder login(String header) {
    headers.put("Authorization", header);
    tokens = null;
    return this;
  }
}
