import java.time.Duration;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import tools.jackson.databind.JsonNode;

/** The transactions of Kafka's Java client. */
class Transactions {
    final Map<String, Object> common;
    final Map<String, KafkaProducer<byte[], byte[]>> producers = new HashMap<>();

    Transactions(Map<String, Object> common) {
        this.common = common;
    }

    KafkaProducer<byte[], byte[]> open(String id) {
        Map<String, Object> settings = new HashMap<>(common);
        settings.putAll(Map.of(
            "transactional.id", id, "linger.ms", 0,
            "key.serializer", ByteArraySerializer.class, "value.serializer", ByteArraySerializer.class));
        KafkaProducer<byte[], byte[]> made = new KafkaProducer<>(settings);
        made.initTransactions();
        return made;
    }

    static void end(KafkaProducer<byte[], byte[]> producer, JsonNode asked) {
        if (asked.get("commits").asBoolean()) {
            producer.commitTransaction();
        } else {
            producer.abortTransaction();
        }
    }

    Object transact(JsonNode asked) throws Exception {
        KafkaProducer<byte[], byte[]> producer =
            producers.computeIfAbsent(asked.get("keep").asString(), name -> open(asked.get("id").asString()));
        producer.beginTransaction();
        for (JsonNode value : asked.get("values")) {
            producer.send(new ProducerRecord<>(
                asked.get("topic").asString(), 0, null, Base64.getDecoder().decode(value.asString()))).get();
        }
        end(producer, asked);
        return Map.of();
    }

    Object copy(JsonNode asked, Map<String, Object> settings) throws Exception {
        settings.put("group.id", asked.get("group").asString());
        settings.put("isolation.level", "read_committed");
        int copied = 0;
        int count = asked.get("count").asInt();
        long deadline = System.nanoTime() + 60_000_000_000L;
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(settings);
                KafkaProducer<byte[], byte[]> producer = open(asked.get("id").asString())) {
            consumer.subscribe(List.of(asked.get("topic").asString()));
            producer.beginTransaction();
            Map<TopicPartition, OffsetAndMetadata> next = new HashMap<>();
            while (copied < count && System.nanoTime() < deadline) {
                for (ConsumerRecord<byte[], byte[]> each : consumer.poll(Duration.ofMillis(200))) {
                    producer.send(new ProducerRecord<>(asked.get("to").asString(), 0, null, each.value())).get();
                    next.put(new TopicPartition(each.topic(), each.partition()), new OffsetAndMetadata(each.offset() + 1));
                    copied++;
                }
            }
            producer.sendOffsetsToTransaction(next, consumer.groupMetadata());
            end(producer, asked);
        }
        return copied;
    }
}
