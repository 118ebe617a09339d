import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** The consumers of the shape quiet, with the Java client. Arguments: BOOTSTRAP TOPIC. The output is that of load.go. */
public class QuietConsumers {
    static final int CONSUMERS = 5;
    static final long WARM_UP_MS = 10_000; // includes just-in-time compilation
    static final List<Double> latencies = new ArrayList<>();
    static final CountDownLatch starting = new CountDownLatch(CONSUMERS);

    static void consume(String bootstrap, String topic) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "enable.metrics.push", false);
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(consumer.partitionsFor(topic).stream().map(p -> new TopicPartition(topic, p.partition())).toList());
            boolean ready = false;
            while (true) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    Instant created = Instant.ofEpochSecond(0, ByteBuffer.wrap(record.value()).getLong());
                    double latency = Duration.between(created, Instant.now()).toNanos() / 1e6;
                    synchronized (latencies) {
                        latencies.add(latency);
                    }
                    if (!ready) {
                        ready = true;
                        starting.countDown();
                    }
                }
            }
        } catch (RuntimeException error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    public static void main(String[] arguments) throws Exception {
        for (int i = 0; i < CONSUMERS; i++) {
            Thread thread = new Thread(() -> consume(arguments[0], arguments[1]));
            thread.setDaemon(true);
            thread.start();
        }
        starting.await();
        Thread.sleep(WARM_UP_MS);
        synchronized (latencies) {
            latencies.clear();
        }
        System.out.println("measuring");
        System.in.readAllBytes();
        synchronized (latencies) {
            System.out.println("{\"latencies\": " + latencies + ", \"failures\": 0}");
        }
    }
}
