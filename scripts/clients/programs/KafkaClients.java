import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;
import java.util.stream.StreamSupport;

import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.InvalidRecordException;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Kafka's own clients under the checks. lines.py has the form of what is read and printed. */
public final class KafkaClients {
    private static final HexFormat HEX = HexFormat.of();

    public static void main(String[] words) throws Exception {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", words[1]));
        switch (words[0]) {
            case "create" -> create(settings, words[2], Integer.parseInt(words[3]));
            case "settings" -> settings(settings, words[2]);
            case "produce" -> produce(settings, words[2], words[3]);
            case "consume" -> consume(settings, words[2], words[3], words[4]);
            case "contend" -> contend(settings, words[2], words[3], Integer.parseInt(words[4]));
            case "transact" ->
                transact(settings, words[2], List.of(words).subList(3, words.length));
            default -> throw new IllegalArgumentException(words[0]);
        }
    }

    private static void create(Map<String, Object> settings, String name, int partitions)
            throws Exception {
        try (Admin admin = Admin.create(settings)) {
            NewTopic topic = new NewTopic(name, Optional.of(partitions), Optional.empty());
            admin.createTopics(List.of(topic)).all().get();
        }
    }

    private static void settings(Map<String, Object> settings, String topic) throws Exception {
        try (Admin admin = Admin.create(settings)) {
            ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
            admin.describeConfigs(List.of(resource)).all().get().get(resource).entries()
                .forEach(it -> System.out.println(it.name() + "=" + it.value()));
        }
    }

    private static void produce(Map<String, Object> settings, String topic, String codec)
            throws Exception {
        settings.put("compression.type", codec);
        ByteArraySerializer bytes = new ByteArraySerializer();
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, bytes, bytes)) {
            List<Future<?>> sent = new ArrayList<>();
            for (String line = lines.readLine(); line != null; line = lines.readLine()) {
                String[] fields = line.split("\t", -1);
                byte[] value = unhex(fields[1]);
                ProducerRecord<byte[], byte[]> record =
                    new ProducerRecord<>(topic, unhex(fields[0]), value);
                for (String header : fields[2].isEmpty() ? new String[0] : fields[2].split(",")) {
                    String[] pair = header.split("=", -1);
                    record.headers().add(pair[0], unhex(pair[1]));
                }
                sent.add(producer.send(record));
            }
            for (Future<?> one : sent) {
                one.get();
            }
        }
    }

    private static void consume(
            Map<String, Object> settings, String topic, String group, String protocol) {
        settings.put("group.id", group);
        settings.put("group.protocol", protocol);
        settings.put("auto.offset.reset", "earliest");
        settings.put(
            "isolation.level", System.getenv().getOrDefault("ISOLATION_LEVEL", "read_uncommitted"));
        if (protocol.equals("classic")) {
            // In the newer protocol the nodes decide.
            settings.put("session.timeout.ms", 6_000);
            settings.put("heartbeat.interval.ms", 1_000);
        }
        ByteArrayDeserializer bytes = new ByteArrayDeserializer();
        PrintStream output = new PrintStream(System.out, false);
        Thread main = Thread.currentThread();
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
            Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                consumer.wakeup();
                try {
                    main.join();
                } catch (InterruptedException error) {
                    Thread.currentThread().interrupt();
                }
                Runtime.getRuntime().halt(0);
            }));
            consumer.subscribe(List.of(topic));
            while (true) {
                consumer.poll(Duration.ofSeconds(1)).forEach(it -> output.print(line(it)));
                output.flush();
            }
        } catch (WakeupException stopping) {
            // The consumer has committed and left.
        }
    }

    /** versions.py describes this verb. */
    private static void contend(Map<String, Object> settings, String topic, String key, int writers)
            throws Exception {
        AtomicLong newest = new AtomicLong();
        AtomicBoolean stopping = new AtomicBoolean();
        StringSerializer text = new StringSerializer();
        for (int i = 0; i < writers; i++) {
            int writer = i;
            new Thread(() -> {
                try (var producer = new KafkaProducer<>(settings, text, text)) {
                    while (!stopping.get()) {
                        long version = newest.get();
                        var record = new ProducerRecord<>(topic, key, writer + "-" + version);
                        record.headers().add("quipu-expected-version", ("" + version).getBytes());
                        String outcome = outcome(producer.send(record));
                        System.out.println(outcome + " " + writer + " " + version);
                        newest.compareAndSet(version, version + 1);
                    }
                } catch (Exception error) {
                    error.printStackTrace();
                    System.exit(1);
                }
            }).start();
        }
        System.in.readAllBytes();
        stopping.set(true);
    }

    private static String outcome(Future<?> sent) throws Exception {
        try {
            sent.get();
            return "acknowledged";
        } catch (ExecutionException error) {
            if (error.getCause() instanceof InvalidRecordException) {
                return "conflict";
            }
            throw error;
        }
    }

    /** transactions.py describes this verb. No transaction ends before standard input does. */
    private static void transact(Map<String, Object> settings, String topic, List<String> values)
            throws Exception {
        settings.put("transactional.id", topic);
        settings.put("transaction.timeout.ms", 600_000);
        StringSerializer text = new StringSerializer();
        try (var producer = new KafkaProducer<>(settings, text, text)) {
            producer.initTransactions();
            for (String value : values) {
                producer.beginTransaction();
                for (int partition = 0; partition < 2; partition++) {
                    producer.send(new ProducerRecord<>(topic, partition, null, value)).get();
                }
                System.out.println("sent " + value);
                System.in.readAllBytes();
                if (value.startsWith("abort")) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                }
            }
        }
    }

    private static String line(ConsumerRecord<byte[], byte[]> record) {
        String headers = StreamSupport.stream(record.headers().spliterator(), false)
            .map(header -> header.key() + "=" + enhex(header.value()))
            .collect(Collectors.joining(","));
        return record.partition() + "\t" + record.offset() + "\t" + enhex(record.key()) + "\t"
            + enhex(record.value()) + "\t" + headers + "\n";
    }

    private static byte[] unhex(String text) {
        return text.equals("-") ? null : HEX.parseHex(text);
    }

    private static String enhex(byte[] value) {
        return value == null ? "-" : HEX.formatHex(value);
    }
}
