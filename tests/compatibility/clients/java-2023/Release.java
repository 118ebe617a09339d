import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.admin.ConsumerGroupListing;
import org.apache.kafka.clients.consumer.KafkaConsumer;

/** Takes the place of ../java/Release.java for the client 3.6. */
class Release {
    static final List<String> PROTOCOLS = List.of("classic");

    static void subscribeOnBroker(KafkaConsumer<?, ?> consumer, String pattern) {
        throw new Worker.Unsupported("the client matches patterns itself");
    }

    static void close(KafkaConsumer<?, ?> consumer, boolean silent) {
        if (silent) {
            throw new Worker.Unsupported("a consumer that is closed leaves");
        }
        consumer.close(Duration.ofSeconds(Worker.WAIT_S));
    }

    static List<String> groups(Admin admin) throws Exception {
        return admin.listConsumerGroups().all().get(Worker.WAIT_S, TimeUnit.SECONDS).stream()
            .map(ConsumerGroupListing::groupId).toList();
    }

    static String state(ConsumerGroupDescription group) {
        return group.state().toString();
    }
}
