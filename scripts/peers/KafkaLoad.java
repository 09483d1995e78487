import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.NavigableMap;
import java.util.SplittableRandom;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;

import kafka.tools.StorageTool;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.tools.ConsumerPerformance;
import org.apache.kafka.tools.ProducerPerformance;

/**
 * Runs Kafka's own tools in one JVM, so that 16 producers are not 16 JVMs on the processors that
 * the servers need, and a second reading runs compiled code.
 *
 * Takes one command a line from standard input, its words separated by tabs. Answers with what the
 * tool prints, and then `done`. Whatever goes wrong ends the JVM, and so does the end of input.
 *
 * Latency is measured here and not by a tool of Kafka's, because those count whole milliseconds.
 */
public final class KafkaLoad {
    private static final short REPLICAS = 3;
    private static final long READY_NANOS = 120_000_000_000L;
    private static final int TRANSACTION_RECORDS = 10;
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();
    /** The latencies of `probe`, by the time when each record was due. */
    private static final NavigableMap<Long, Long> PROBED = new ConcurrentSkipListMap<>();

    public static void main(String[] arguments) throws Exception {
        // Numbers are read by a program.
        Locale.setDefault(Locale.ROOT);
        String servers = arguments[0];
        String topic = arguments[1];
        BufferedReader commands =
            new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", servers))) {
            for (String line = commands.readLine(); line != null; line = commands.readLine()) {
                String[] words = line.split("\t");
                String[] rest = Arrays.copyOfRange(words, 1, words.length);
                switch (words[0]) {
                    case "format" -> format(rest);
                    case "create" -> create(admin, topic, rest);
                    case "produce" -> produce(Integer.parseInt(words[1]), rest);
                    case "end" -> end(admin, topic);
                    case "paced" -> paced(servers, topic, Path.of(words[1]), words);
                    case "transact" -> transact(servers, topic, Path.of(words[1]), words);
                    case "visible" -> visible(servers, topic, Path.of(words[1]), words);
                    case "set" -> set(admin, topic, rest);
                    case "update" -> update(servers, topic, rest);
                    case "living" -> living(servers, topic);
                    case "probe" -> probe(servers, topic, rest);
                    case "probed" -> probed(Long.parseLong(words[1]), Long.parseLong(words[2]));
                    case "consume" -> ConsumerPerformance.main(rest);
                    default -> throw new IllegalArgumentException(line);
                }
                System.out.println("done");
            }
        } catch (Throwable error) {
            error.printStackTrace();
        }
        // The producers go on otherwise.
        System.exit(1);
    }

    private static void format(String[] arguments) {
        if (StorageTool.execute(arguments, System.err) != 0) {
            throw new IllegalStateException("a broker's folder can't be formatted");
        }
    }

    /** Waits for the brokers to find each other. Takes the partitions, then any NAME=VALUE. */
    private static void create(Admin admin, String topic, String[] words) throws Exception {
        long deadline = System.nanoTime() + READY_NANOS;
        while (admin.describeCluster().nodes().get().size() < REPLICAS) {
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException("the brokers did not find each other in time");
            }
            Thread.sleep(100);
        }
        Map<String, String> settings = Arrays.stream(words).skip(1).map(word -> word.split("="))
            .collect(Collectors.toMap(pair -> pair[0], pair -> pair[1]));
        NewTopic created = new NewTopic(topic, Integer.parseInt(words[0]), REPLICAS);
        admin.createTopics(List.of(created.configs(settings))).all().get();
    }

    /** Starts the tool in so many threads, each with a producer of its own. */
    private static void produce(int threads, String[] words) {
        String[] arguments = Arrays.copyOfRange(words, 1, words.length);
        for (int thread = 0; thread < threads; thread++) {
            new Thread(() -> {
                try {
                    ProducerPerformance.main(arguments);
                } catch (Throwable error) {
                    error.printStackTrace();
                    System.exit(1);
                }
            }).start();
        }
    }

    /** How many records are committed. */
    private static void end(Admin admin, String topic) throws Exception {
        TopicPartition partition = new TopicPartition(topic, 0);
        long end = admin.listOffsets(Map.of(partition, OffsetSpec.latest()))
            .partitionResult(partition).get().offset();
        System.out.println("end " + end);
    }

    /** Sends so many records a second to the partitions in turns; latency is from when due. */
    private static void paced(String servers, String topic, Path file, String[] words)
            throws Exception {
        long gap = 1_000_000_000L / Long.parseLong(words[4]);
        List<byte[]> values = values(file);
        List<Long> nanos = new ArrayList<>();
        List<Exception> errors = new ArrayList<>();
        // Both lists are written by the producer's one thread, which has ended after this.
        try (KafkaProducer<byte[], byte[]> producer = producer(servers)) {
            // The schedule begins when every partition has a leader.
            int partitions = producer.partitionsFor(topic).size();
            for (int partition = 0; partition < partitions; partition++) {
                producer.send(new ProducerRecord<>(topic, partition, null, values.get(0)));
            }
            producer.flush();
            long warm = System.nanoTime() + Long.parseLong(words[2]) * 1_000_000_000L;
            long end = warm + Long.parseLong(words[3]) * 1_000_000_000L;
            int number = 0;
            for (long at = System.nanoTime(); at < end; at += gap) {
                long due = at;
                while (System.nanoTime() < due) {
                    LockSupport.parkNanos(due - System.nanoTime());
                }
                byte[] value = values.get(number++ % values.size());
                ProducerRecord<byte[], byte[]> record =
                    new ProducerRecord<>(topic, number % partitions, null, value);
                producer.send(record, (place, error) -> {
                    if (error != null) {
                        errors.add(error);
                    } else if (due >= warm) {
                        nanos.add(System.nanoTime() - due);
                    }
                });
            }
        }
        if (!errors.isEmpty()) {
            throw errors.get(0);
        }
        tell(nanos);
    }

    /** So many producers commit one transaction after the other. */
    private static void transact(String servers, String topic, Path file, String[] words)
            throws Exception {
        // Kafka takes seconds to create its transaction log, which is no part of the warm-up.
        transactional(servers, "first").close();
        long warm = System.nanoTime() + Long.parseLong(words[2]) * 1_000_000_000L;
        long span = Long.parseLong(words[3]) * 1_000_000_000L;
        List<byte[]> values = values(file);
        List<Long> commits = Collections.synchronizedList(new ArrayList<>());
        Callable<Void> load = () -> {
            try (var producer = transactional(servers, Thread.currentThread().getName())) {
                while (System.nanoTime() < warm + span) {
                    begin(producer, topic, values);
                    producer.commitTransaction();
                    commits.add(System.nanoTime());
                }
            }
            return null;
        };
        for (var ended : THREADS.invokeAll(Collections.nCopies(Integer.parseInt(words[4]), load))) {
            ended.get();
        }
        // The span before the measured one shows whether the warm-up was long enough.
        for (long start : List.of(warm - span, warm)) {
            long count = commits.stream().filter(at -> at >= start && at < start + span).count();
            System.out.println("per_s " + count * 1e9 / span);
        }
    }

    /** Measures from the call that commits until a waiting consumer has the whole transaction. */
    private static void visible(String servers, String topic, Path file, String[] words)
            throws Exception {
        List<byte[]> values = values(file);
        List<Long> nanos = new ArrayList<>();
        ByteArrayDeserializer bytes = new ByteArrayDeserializer();
        Map<String, Object> settings =
            Map.of("bootstrap.servers", servers, "isolation.level", "read_committed");
        try (var producer = transactional(servers, "visible");
                var consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
            // The consumer starts behind all earlier records, whose markers may still be under way.
            consumer.assign(List.of(new TopicPartition(topic, 0), new TopicPartition(topic, 1)));
            producer.beginTransaction();
            for (TopicPartition it : consumer.assignment()) {
                var sent = producer.send(new ProducerRecord<>(topic, it.partition(), null, null));
                consumer.seek(it, sent.get().offset() + 1);
            }
            producer.commitTransaction();
            long warm = System.nanoTime() + Long.parseLong(words[2]) * 1_000_000_000L;
            long end = warm + Long.parseLong(words[3]) * 1_000_000_000L;
            while (System.nanoTime() < end) {
                Future<Long> arrival = THREADS.submit(() -> {
                    for (int count = 0; count < TRANSACTION_RECORDS; ) {
                        count += consumer.poll(Duration.ofSeconds(1)).count();
                    }
                    return System.nanoTime();
                });
                begin(producer, topic, values);
                long start = System.nanoTime();
                producer.commitTransaction();
                long took = arrival.get() - start;
                if (took < 0) {
                    throw new IllegalStateException("records were read before their commit");
                } else if (start >= warm) {
                    nanos.add(took);
                }
            }
        }
        tell(nanos);
    }

    /** Changes the topic's settings, each given as NAME=VALUE. */
    private static void set(Admin admin, String topic, String[] words) throws Exception {
        List<AlterConfigOp> changes = Arrays.stream(words).map(word -> word.split("="))
            .map(pair -> new ConfigEntry(pair[0], pair[1]))
            .map(entry -> new AlterConfigOp(entry, AlterConfigOp.OpType.SET)).toList();
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        admin.incrementalAlterConfigs(Map.of(resource, changes)).all().get();
    }

    /**
     * Appends random values: one to each key, and then to random keys. Takes the start and the end
     * in that sequence, the number of keys, and the size of a value.
     */
    private static void update(String servers, String topic, String[] words) {
        long start = Long.parseLong(words[0]);
        long end = Long.parseLong(words[1]);
        long keys = Long.parseLong(words[2]);
        byte[] value = new byte[Integer.parseInt(words[3])];
        SplittableRandom random = new SplittableRandom(start);
        ByteArraySerializer bytes = new ByteArraySerializer();
        Map<String, Object> settings = Map.of("bootstrap.servers", servers, "batch.size", 262_144);
        try (var producer = new KafkaProducer<>(settings, bytes, bytes)) {
            for (long number = start; number < end; number++) {
                long chosen = number < keys ? number : random.nextLong(keys);
                byte[] key = ByteBuffer.allocate(Long.BYTES).putLong(chosen).array();
                random.nextBytes(value);
                producer.send(new ProducerRecord<>(topic, key, value), (it, error) -> check(error));
                // A new leader may refuse the first batch, which later ones must not overtake.
                if (number == start) {
                    producer.flush();
                }
            }
        }
    }

    /** Prints how many records a consumer gets from the start to the end. */
    private static void living(String servers, String topic) {
        ByteArrayDeserializer bytes = new ByteArrayDeserializer();
        Map<String, Object> settings = Map.of("bootstrap.servers", servers);
        TopicPartition partition = new TopicPartition(topic, 0);
        try (var consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
            consumer.assign(List.of(partition));
            consumer.seekToBeginning(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            long count = 0;
            while (consumer.position(partition) < end) {
                count += consumer.poll(Duration.ofSeconds(1)).count();
            }
            System.out.println(count);
        }
    }

    /** Like `paced`, but in the background and without an end. Takes the rate and the size. */
    private static void probe(String servers, String topic, String[] words) throws Exception {
        long gap = 1_000_000_000L / Long.parseLong(words[0]);
        byte[] value = new byte[Integer.parseInt(words[1])];
        KafkaProducer<byte[], byte[]> producer = producer(servers);
        producer.send(new ProducerRecord<>(topic, value)).get();
        THREADS.execute(() -> {
            for (long at = System.nanoTime(); ; at += gap) {
                long due = at;
                while (System.nanoTime() < due) {
                    LockSupport.parkNanos(due - System.nanoTime());
                }
                producer.send(new ProducerRecord<>(topic, value), (place, error) -> {
                    check(error);
                    PROBED.put(due, System.nanoTime() - due);
                });
            }
        });
    }

    /** Prints the latencies of the records that were due between two times of CLOCK_MONOTONIC. */
    private static void probed(long start, long end) throws Exception {
        while (PROBED.ceilingKey(end) == null) {
            Thread.sleep(10);
        }
        tell(new ArrayList<>(PROBED.subMap(start, end).values()));
    }

    private static void check(Exception error) {
        if (error != null) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    /** Begins a transaction, and sends its records to partitions 0 and 1 in turns. */
    private static void begin(
            KafkaProducer<byte[], byte[]> producer, String topic, List<byte[]> values) {
        producer.beginTransaction();
        for (int number = 0; number < TRANSACTION_RECORDS; number++) {
            byte[] value = values.get(ThreadLocalRandom.current().nextInt(values.size()));
            producer.send(new ProducerRecord<>(topic, number % 2, null, value));
        }
        // Otherwise the client's commit can overtake the records; see docs/guarantees.md.
        producer.flush();
    }

    /** It keeps the default linger: a commit or flush ends that, with one batch a partition. */
    private static KafkaProducer<byte[], byte[]> transactional(String servers, String id) {
        ByteArraySerializer bytes = new ByteArraySerializer();
        Map<String, Object> settings = Map.of("bootstrap.servers", servers, "transactional.id", id);
        var producer = new KafkaProducer<>(settings, bytes, bytes);
        producer.initTransactions();
        return producer;
    }

    private static KafkaProducer<byte[], byte[]> producer(String servers) {
        ByteArraySerializer bytes = new ByteArraySerializer();
        Map<String, Object> settings =
            Map.of("bootstrap.servers", servers, "acks", "all", "linger.ms", 0);
        return new KafkaProducer<>(settings, bytes, bytes);
    }

    private static List<byte[]> values(Path file) throws Exception {
        List<String> lines = Files.readAllLines(file);
        return lines.stream().map(line -> line.getBytes(StandardCharsets.UTF_8)).toList();
    }

    private static void tell(List<Long> nanos) {
        Collections.sort(nanos);
        int[] thousandths = {500, 990, 999};
        String[] names = {"p50", "p99", "p999"};
        for (int part = 0; part < names.length; part++) {
            long longest = nanos.get((int) (nanos.size() * (long) thousandths[part] / 1000));
            System.out.printf("%s_ms %.4f%n", names[part], longest / 1e6);
        }
    }
}
