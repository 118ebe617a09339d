import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.*;

/** The joins of bench_streams with Kafka Streams. See job.py. */
public class Joins {
    private static final ObjectMapper MAPPER = new ObjectMapper();
    private static final Duration WINDOW = Duration.ofSeconds(10);
    /** Its stream time is that of the faster input, so without a grace it drops the other one in a backlog. */
    private static final Duration GRACE = Duration.ofHours(1);

    public static void main(String[] arguments) throws IOException {
        JsonNode job = MAPPER.readTree(System.getenv("BENCHMARK_JOB"));
        String source = job.get("source").asText(), other = source + "-other", target = job.get("target").asText();
        Serde<String> text = Serdes.String();
        Serde<JsonNode> json = Serdes.serdeFrom(Joins::write, Joins::read);
        StreamsBuilder builder = new StreamsBuilder();
        KStream<String, JsonNode> orders = builder.stream(source, Consumed.with(text, json));
        if (job.get("what").asText().equals("join")) {
            orders.join(builder.stream(other, Consumed.with(text, json)), Joins::paid,
                    JoinWindows.ofTimeDifferenceAndGrace(WINDOW, GRACE), StreamJoined.with(text, json, json))
                .to(target, Produced.with(text, json));
        } else {
            orders.join(builder.table(other, Consumed.with(text, json)),
                    (order, user) -> order.get("price").asDouble() * user.get("share").asDouble())
                .groupByKey(Grouped.with(text, Serdes.Double()))
                .windowedBy(TimeWindows.ofSizeWithNoGrace(WINDOW))
                .reduce(Double::sum)
                .suppress(Suppressed.untilWindowCloses(Suppressed.BufferConfig.unbounded()))
                .toStream((window, sum) -> window.key())
                .to(target, Produced.with(text, Serdes.Double()));
        }
        Properties settings = new Properties();
        settings.putAll(Map.of(
            "application.id", job.get("name").asText(),
            "bootstrap.servers", job.get("kafka").asText(),
            "state.dir", job.get("directory").asText(),
            "processing.guarantee", "exactly_once_v2"));
        new KafkaStreams(builder.build(), settings).start();
    }

    private static JsonNode paid(JsonNode order, JsonNode payment) {
        return MAPPER.createObjectNode().put("id", order.get("id").asLong()).put("user", order.get("user").asLong())
            .put("paid", payment.get("amount").asDouble());
    }

    private static byte[] write(String topic, JsonNode value) {
        try {
            return value == null ? null : MAPPER.writeValueAsBytes(value);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private static JsonNode read(String topic, byte[] data) {
        try {
            return data == null ? null : MAPPER.readTree(data);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
