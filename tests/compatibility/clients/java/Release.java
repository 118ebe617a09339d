import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.admin.GroupListing;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;

/** The calls of the worker that differ between releases of the client. ../java-2023 has those of 3.6. */
class Release {
    static final List<String> PROTOCOLS = List.of("classic", "consumer");

    static void subscribeOnBroker(KafkaConsumer<?, ?> consumer, String pattern) {
        consumer.subscribe(new SubscriptionPattern(pattern));
    }

    static void close(KafkaConsumer<?, ?> consumer, boolean silent) {
        CloseOptions how = CloseOptions.timeout(Duration.ofSeconds(Worker.WAIT_S));
        if (silent) {
            how = how.withGroupMembershipOperation(CloseOptions.GroupMembershipOperation.REMAIN_IN_GROUP);
        }
        consumer.close(how);
    }

    static List<String> groups(Admin admin) throws Exception {
        return admin.listGroups().all().get(Worker.WAIT_S, TimeUnit.SECONDS).stream().map(GroupListing::groupId).toList();
    }

    static String state(ConsumerGroupDescription group) {
        return group.groupState().toString();
    }
}
