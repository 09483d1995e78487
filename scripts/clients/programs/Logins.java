import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;

import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Kafka's own clients under logins.py. The arguments are the address and the authority's file.
 *
 * <p>Each line of input is MECHANISM USER SECRET TLS SECONDS COMMAND WORDS..., with tabs between.
 * It gets a new client and one line: "ok ANSWER" or "failed REASON".
 */
public final class Logins {
    private static final String TOPIC = "logins";
    private static final ScramMechanism SCRAM = ScramMechanism.SCRAM_SHA_512;

    public static void main(String[] node) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split("\t");
            try {
                var settings = login(words[0], words[1], words[2]);
                settings.put("bootstrap.servers", node[0]);
                settings.put("ssl.truststore.type", "PEM");
                settings.put("ssl.truststore.location", node[1]);
                settings.put("ssl.enabled.protocols", words[3]);
                settings.put("max.block.ms", 1000 * Integer.parseInt(words[4]));
                System.out.println("ok " + switch (words[5]) {
                    case "write" -> write(settings, 1, words[6]);
                    case "flood" -> write(settings, Integer.parseInt(words[6]),
                        "x".repeat(Integer.parseInt(words[7])));
                    default -> administer(settings, List.of(words).subList(5, words.length));
                });
            } catch (Exception error) {
                var all = Stream.<Throwable>iterate(error, it -> it != null, Throwable::getCause);
                System.out.println(("failed " + all.toList()).replace('\n', ' '));
            }
        }
    }

    private static Map<String, Object> login(String mechanism, String user, String secret)
            throws Exception {
        if (mechanism.equals("certificate")) {
            return new HashMap<>(Map.of(
                "security.protocol", "SSL",
                "ssl.keystore.type", "PEM",
                "ssl.keystore.certificate.chain", Files.readString(Path.of(secret + ".pem")),
                "ssl.keystore.key", Files.readString(Path.of(secret + ".key"))));
        }
        String module = switch (mechanism) {
            case "PLAIN" -> "plain.PlainLoginModule";
            case "OAUTHBEARER" -> "oauthbearer.OAuthBearerLoginModule";
            default -> "scram.ScramLoginModule";
        };
        var jaas = "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";";
        Map<String, Object> settings = new HashMap<>(Map.of(
            "security.protocol", "SASL_SSL",
            "sasl.mechanism", mechanism,
            "sasl.jaas.config", jaas.formatted(module, user, secret)));
        if (mechanism.equals("OAUTHBEARER")) {
            settings.put("sasl.login.callback.handler.class", TokenHandler.class);
        }
        return settings;
    }

    /** Answers with the seconds, the longest throttle time in ms, the errors and the retries. */
    private static String write(Map<String, Object> settings, int count, String value)
            throws Exception {
        var text = new StringSerializer();
        try (var producer = new KafkaProducer<>(settings, text, text)) {
            producer.partitionsFor(TOPIC);
            long begun = System.nanoTime();
            List<Future<?>> sent = new ArrayList<>();
            while (sent.size() < count) {
                sent.add(producer.send(new ProducerRecord<>(TOPIC, value)));
            }
            for (var one : sent) {
                one.get();
            }
            Map<String, Object> metrics = new HashMap<>();
            producer.metrics().forEach((name, metric) -> {
                if (name.group().equals("producer-metrics")) {
                    metrics.put(name.name(), metric.metricValue());
                }
            });
            return "%s %s %s %s".formatted(
                (System.nanoTime() - begun) / 1e9, metrics.get("produce-throttle-time-max"),
                metrics.get("record-error-total"), metrics.get("record-retry-total"));
        }
    }

    /** The words are a command, the user whom it is about, and maybe a password. */
    private static Object administer(Map<String, Object> settings, List<String> words)
            throws Exception {
        String user = words.get(1);
        String principal = "User:" + user;
        var filter = new AclBindingFilter(ResourcePatternFilter.ANY,
            new AccessControlEntryFilter(principal, null, AclOperation.ANY, AclPermissionType.ANY));
        var mayWrite = new AclBinding(
            new ResourcePattern(ResourceType.TOPIC, TOPIC, PatternType.LITERAL),
            new AccessControlEntry(principal, "*", AclOperation.WRITE, AclPermissionType.ALLOW));
        try (Admin admin = Admin.create(settings)) {
            return switch (words.get(0)) {
                case "allow" -> admin.createAcls(List.of(mayWrite)).all().get();
                case "acls" -> shown(admin.describeAcls(filter).values().get());
                case "delete-acls" -> shown(admin.deleteAcls(List.of(filter)).all().get());
                case "passwords" -> listed(admin.describeUserScramCredentials(List.of(user))
                    .description(user).get().credentialInfos().stream()
                    .map(it -> it.mechanism().mechanismName() + " " + it.iterations()));
                case "set-password" -> alter(admin, new UserScramCredentialUpsertion(
                    user, new ScramCredentialInfo(SCRAM, 8192), words.get(2)));
                case "delete-password" ->
                    alter(admin, new UserScramCredentialDeletion(user, SCRAM));
                default -> throw new IllegalArgumentException(words.get(0));
            };
        }
    }

    private static Void alter(Admin admin, UserScramCredentialAlteration change) throws Exception {
        return admin.alterUserScramCredentials(List.of(change)).all().get();
    }

    private static String shown(Collection<AclBinding> acls) {
        return listed(acls.stream().map(it -> "%s %s %s %s %s".formatted(
            it.entry().permissionType(), it.entry().operation(),
            it.pattern().resourceType(), it.pattern().patternType(), it.pattern().name())));
    }

    private static String listed(Stream<String> all) {
        return all.sorted().collect(Collectors.joining(", "));
    }

    private record Token(
        String value, String principalName, Set<String> scope, Long startTimeMs, long lifetimeMs
    ) implements OAuthBearerToken {}

    /** Sends the option "password" as the token. Kafka's own handlers expect a JWT. */
    public static final class TokenHandler implements AuthenticateCallbackHandler {
        private Map<String, ?> options;

        @Override
        public void configure(Map<String, ?> all, String name, List<AppConfigurationEntry> jaas) {
            options = jaas.get(0).getOptions();
        }

        @Override
        public void handle(Callback[] callbacks) throws UnsupportedCallbackException {
            for (Callback callback : callbacks) {
                if (!(callback instanceof OAuthBearerTokenCallback asked)) {
                    throw new UnsupportedCallbackException(callback);
                }
                long now = System.currentTimeMillis();
                asked.token(new Token((String) options.get("password"),
                    (String) options.get("username"), Set.of(), now, now + 3_600_000));
            }
        }

        @Override
        public void close() {}
    }
}
