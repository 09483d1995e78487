import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

void main() {
    Map<String, Object> servers = Map.of("bootstrap.servers", "localhost:9092");
    var strings = new StringSerializer();
    try (var producer = new KafkaProducer<>(servers, strings, strings)) {
        for (String state : List.of("placed", "paid", "shipped")) {
            String event = "{\"order\": 7, \"state\": \"" + state + "\"}";
            producer.send(new ProducerRecord<>("event_topic", "order-7", event));
        }
    }

    Map<String, Object> settings = Map.of(
        "bootstrap.servers", "localhost:9092",
        "group.id", "java",
        "auto.offset.reset", "earliest");
    var texts = new StringDeserializer();
    try (var consumer = new KafkaConsumer<>(settings, texts, texts)) {
        consumer.subscribe(List.of("event_topic"));
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(it -> IO.println(it.value()));
        }
    }
}
