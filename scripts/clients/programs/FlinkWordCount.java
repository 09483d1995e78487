import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.Optional;
import java.util.stream.Stream;

import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.reader.deserializer.KafkaRecordDeserializationSchema;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;

/**
 * Counts words on an embedded cluster, from the newest checkpoint on. See word_count.py.
 *
 * The sink keeps its default transaction timeout of one hour, so a transaction that a restored job
 * neither commits nor aborts stops the readers.
 */
public final class FlinkWordCount {
    public static void main(String[] arguments) throws Exception {
        Path folder = Files.createDirectories(Path.of(arguments[3]));
        Configuration settings = new Configuration();
        settings.setString("rest.bind-address", "127.0.0.1");
        settings.setString("jobmanager.bind-host", "127.0.0.1");
        settings.setString("taskmanager.bind-host", "127.0.0.1");
        settings.setString("execution.checkpointing.interval", "1 s");
        settings.setString("execution.checkpointing.dir", folder.toUri().toString());
        newestCheckpoint(folder).ifPresent(
            path -> settings.setString("execution.state-recovery.path", path.toUri().toString()));

        var source = KafkaSource.<Tuple2<String, Long>>builder()
            .setBootstrapServers(arguments[0])
            .setTopics(arguments[1])
            .setDeserializer(new Words())
            .build();
        var sink = KafkaSink.<Tuple2<String, Long>>builder()
            .setBootstrapServers(arguments[0])
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("word-count")
            .setRecordSerializer((count, context, time) -> new ProducerRecord<>(
                arguments[2], count.f0.getBytes(), (count.f0 + " " + count.f1).getBytes()))
            .build();
        var job = StreamExecutionEnvironment.createLocalEnvironment(2, settings);
        job.fromSource(source, WatermarkStrategy.noWatermarks(), "words")
            .keyBy(count -> count.f0)
            .sum(1)
            .sinkTo(sink);
        job.execute();
    }

    private static Optional<Path> newestCheckpoint(Path folder) throws IOException {
        try (Stream<Path> files = Files.walk(folder)) {
            return files.filter(file -> file.endsWith("_metadata"))
                .max(Comparator.comparing(file -> file.toFile().lastModified()));
        }
    }

    private static final class Words
            implements KafkaRecordDeserializationSchema<Tuple2<String, Long>> {
        @Override
        public void deserialize(
                ConsumerRecord<byte[], byte[]> record, Collector<Tuple2<String, Long>> words) {
            words.collect(Tuple2.of(new String(record.key()), 1L));
            words.collect(Tuple2.of(new String(record.value()), 1L));
        }

        @Override
        public TypeInformation<Tuple2<String, Long>> getProducedType() {
            return Types.TUPLE(Types.STRING, Types.LONG);
        }
    }
}
