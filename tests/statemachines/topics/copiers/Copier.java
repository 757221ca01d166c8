import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** `java Copier.java BROKERS` runs the copier of the Java client, which uses KIP-890 from version 4 on. */
public class Copier {
    private static final int ABORT_EVERY = 7;

    public static void main(String[] arguments) {
        Map<String, Object> producing = Map.of(
            "bootstrap.servers", arguments[0],
            "transactional.id", "copier",
            "transaction.timeout.ms", 300_000);
        Map<String, Object> consuming = Map.of(
            "bootstrap.servers", arguments[0],
            "group.id", "copier",
            "max.poll.records", 2500,
            "isolation.level", "read_committed",
            "auto.offset.reset", "earliest",
            "enable.auto.commit", false);
        var producer = new KafkaProducer<>(producing, new StringSerializer(), new StringSerializer());
        var consumer = new KafkaConsumer<>(consuming, new StringDeserializer(), new StringDeserializer());
        var permits = new Scanner(System.in);
        producer.initTransactions();
        consumer.subscribe(List.of("source"));
        for (int number = 0; ; number++) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty()) {
                continue;
            }
            if (number % ABORT_EVERY == 0) {
                begin(producer, records);
                producer.flush();
                producer.abortTransaction();
            }
            begin(producer, records);
            System.out.println(records.count());
            permits.nextLine();
            var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
            for (var record : records) {
                offsets.put(new TopicPartition("source", record.partition()), new OffsetAndMetadata(record.offset() + 1));
            }
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            producer.commitTransaction();
        }
    }

    private static void begin(KafkaProducer<String, String> producer, ConsumerRecords<String, String> records) {
        producer.beginTransaction();
        for (var record : records) {
            producer.send(new ProducerRecord<>("target", record.key(), record.value()));
        }
    }
}
