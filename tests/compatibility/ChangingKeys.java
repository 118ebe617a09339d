import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.KGroupedStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.SessionWindows;
import org.apache.kafka.streams.kstream.TimeWindows;

/** Keeps state for keys that never return: SERVERS STATE_DIRECTORY. A visit's value is "open" or "close", and the
    latter deletes its key from a table. Visits are also counted in time windows and in sessions. */
public class ChangingKeys {
    public static void main(String[] arguments) throws Exception {
        StreamsBuilder builder = new StreamsBuilder();
        KGroupedStream<String, String> visits =
            builder.<String, String>stream("visits").groupBy((key, value) -> "by-" + key, Grouped.as("keys"));
        visits.aggregate(() -> "", (key, value, old) -> value.equals("open") ? value : null, Materialized.as("open"));
        visits.windowedBy(TimeWindows.ofSizeWithNoGrace(Duration.ofHours(1))).count(Materialized.as("hours"));
        visits.windowedBy(SessionWindows.ofInactivityGapWithNoGrace(Duration.ofMinutes(30)))
            .count(Materialized.as("sessions"));
        Properties settings = new Properties();
        settings.put("application.id", "app");
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("state.dir", arguments[1]);
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        settings.put("statestore.cache.max.bytes", "0");
        settings.put("commit.interval.ms", "100");
        settings.put("repartition.purge.interval.ms", "100");
        try (KafkaStreams streams = new KafkaStreams(builder.build(), settings)) {
            streams.start();
            System.in.read();
        }
    }
}
