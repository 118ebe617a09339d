import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.StringJoiner;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListOffsetsOptions;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Answers queries about partition 0, one a line, in JSON: TOPIC ISOLATION KIND NUMBER. Its argument is SERVERS. */
public class KafkaQueries {
    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var consumers = new HashMap<String, KafkaConsumer<String, String>>();
        try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            for (String line; (line = input.readLine()) != null; ) {
                String[] words = line.split(" ");
                var partition = new TopicPartition(words[0], 0);
                long number = Long.parseLong(words[3]);
                System.out.println(words[2].equals("read")
                    ? read(consumers.computeIfAbsent(words[1], each -> consumer(arguments[0], each)), partition, number)
                    : offset(admin, partition, words[1], spec(words[2], number)));
            }
        }
    }

    private static KafkaConsumer<String, String> consumer(String servers, String isolation) {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", servers, "isolation.level", isolation, "auto.offset.reset", "none",
            "fetch.max.wait.ms", 20);
        return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    private static String read(KafkaConsumer<String, String> consumer, TopicPartition partition, long start) {
        var records = new StringJoiner(",", "[", "]");
        consumer.assign(List.of(partition));
        consumer.seek(partition, start);
        long end = consumer.endOffsets(List.of(partition)).get(partition);
        while (consumer.position(partition) < end) {
            consumer.poll(Duration.ofMillis(50)).forEach(record ->
                records.add("[" + record.offset() + "," + record.timestamp() + ",\"" + record.value() + "\"]"));
        }
        return records.toString();
    }

    private static OffsetSpec spec(String kind, long number) {
        return switch (kind) {
            case "earliest" -> OffsetSpec.earliest();
            case "latest" -> OffsetSpec.latest();
            case "max_time" -> OffsetSpec.maxTimestamp();
            case "earliest_local" -> OffsetSpec.earliestLocal();
            case "latest_tiered" -> OffsetSpec.latestTiered();
            default -> OffsetSpec.forTimestamp(number);
        };
    }

    private static String offset(Admin admin, TopicPartition partition, String isolation, OffsetSpec spec)
            throws Exception {
        var options = new ListOffsetsOptions(IsolationLevel.valueOf(isolation.toUpperCase(Locale.ROOT)));
        return "" + admin.listOffsets(Map.of(partition, spec), options).partitionResult(partition).get().offset();
    }
}
