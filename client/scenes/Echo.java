import java.io.FileReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Produces a record and consumes it, until a file exists. It knows nothing of logins. The arguments
 * are the file of settings, the topic, and that file.
 */
public class Echo {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        var topic = arguments[1];
        var to = new StringSerializer();
        var from = new StringDeserializer();
        try (var producer = new KafkaProducer<>(settings, to, to);
                var consumer = new KafkaConsumer<>(settings, from, from)) {
            consumer.subscribe(List.of(topic));
            int count = 0;
            for (; count < 10_000 && !Files.exists(Path.of(arguments[2])); count++) {
                producer.send(new ProducerRecord<>(topic, "" + count)).get();
                var record = consumer.poll(Duration.ofSeconds(60)).iterator().next();
                if (!record.value().equals("" + count)) throw new AssertionError(record);
                Thread.sleep(100);
            }
            System.out.println(count);
        }
    }
}
