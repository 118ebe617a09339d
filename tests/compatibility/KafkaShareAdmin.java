import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListConfigResourcesOptions;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.ShareGroupDescription;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;

/** Does with the share group "workers" of the topic "jobs" what Kafka's Admin can do, and prints what it learns. */
public class KafkaShareAdmin {
    private static final TopicPartition SECOND = new TopicPartition("jobs", 1);

    public static void main(String[] arguments) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            admin.listGroups(ListGroupsOptions.forShareGroups()).all().get().forEach(group ->
                System.out.println("listed " + group.groupId() + " " + group.type().get() + " " + group.groupState().get()));
            ShareGroupDescription described = admin.describeShareGroups(List.of("workers")).all().get().get("workers");
            System.out.println("described " + described.groupState() + " " + described.members().size());
            showOffset(admin);
            admin.alterShareGroupOffsets("workers", Map.of(SECOND, 2L)).all().get();
            showOffset(admin);
            ConfigResource group = new ConfigResource(ConfigResource.Type.GROUP, "workers");
            ConfigEntry earliest = new ConfigEntry("share.auto.offset.reset", "earliest");
            admin.incrementalAlterConfigs(Map.of(group, List.of(new AlterConfigOp(earliest, AlterConfigOp.OpType.SET))))
                .all().get();
            ConfigEntry now = admin.describeConfigs(List.of(group)).all().get().get(group).get(earliest.name());
            System.out.println("config " + now.value() + " " + now.source());
            System.out.println("resources " + admin.listConfigResources(
                Set.of(ConfigResource.Type.GROUP), new ListConfigResourcesOptions()).all().get().size());
            admin.deleteShareGroupOffsets("workers", Set.of("jobs")).all().get();
            showOffset(admin);
            admin.deleteShareGroups(List.of("workers")).all().get();
            try {
                admin.describeShareGroups(List.of("workers")).all().get();
            } catch (ExecutionException error) {
                System.out.println("gone " + error.getCause().getClass().getSimpleName());
            }
        }
    }

    private static void showOffset(Admin admin) throws Exception {
        var offsets = admin.listShareGroupOffsets(Map.of("workers", new ListShareGroupOffsetsSpec())).all().get();
        var found = offsets.get("workers").get(SECOND);
        System.out.println("offset " + (found == null ? "none" : found.startOffset()));
    }
}
