// What Kafka's own classes write and read, beside ours. Run as a single source file with Kafka's jars on the class path:
//
//   java -cp 'jars/*' KafkaLog.java write DIRECTORY     the golden files of tests/log/golden
//   java -cp 'jars/*' KafkaLog.java read DIRECTORY      a partition's directory as Kafka opens it, one finding a line
//   java -cp 'jars/*' KafkaLog.java transactions DIRECTORY
//       its transactions, first from the files beside the log, then as Kafka finds them in the records: it builds these
//       files anew
//   java -cp 'jars/*' KafkaLog.java configs             kafka_topic_configs.txt: the settings of topics

import java.io.File;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Properties;
import java.util.TreeMap;
import java.util.TreeSet;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.message.AbortedTxn;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.common.record.internal.SimpleRecord;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.server.util.KafkaScheduler;
import org.apache.kafka.storage.internals.checkpoint.LeaderEpochCheckpointFile;
import org.apache.kafka.storage.internals.epoch.LeaderEpochFileCache;
import org.apache.kafka.storage.internals.checkpoint.OffsetCheckpointFile;
import org.apache.kafka.storage.internals.checkpoint.PartitionMetadataFile;
import org.apache.kafka.storage.internals.log.BatchMetadata;
import org.apache.kafka.storage.internals.log.EpochEntry;
import org.apache.kafka.storage.internals.log.LogConfig;
import org.apache.kafka.storage.internals.log.LogSegment;
import org.apache.kafka.storage.internals.log.ProducerStateEntry;
import org.apache.kafka.storage.internals.log.ProducerStateManager;
import org.apache.kafka.storage.internals.log.ProducerStateManagerConfig;
import org.apache.kafka.storage.internals.log.TransactionIndex;

public class KafkaLog {
    static final TopicPartition PARTITION = new TopicPartition("orders", 0);
    static final long BASE = 1000;
    static final long NOW = 1_700_000_000_000L;

    static LogConfig config() {
        Properties properties = new Properties();
        properties.put("index.interval.bytes", "300");
        properties.put("segment.index.bytes", "1200");
        return new LogConfig(properties);
    }

    public static void main(String[] arguments) throws Exception {
        if (arguments[0].equals("configs")) {
            configs();
            return;
        }
        File directory = new File(arguments[1]);
        if (arguments[0].equals("write")) {
            write(directory);
        } else if (arguments[0].equals("read")) {
            read(directory);
        } else {
            transactions(directory);
        }
    }

    static void configs() {
        for (String name : new TreeSet<>(LogConfig.nonInternalConfigNames())) {
            ConfigDef.ConfigKey key = LogConfig.configKeys().get(name);
            System.out.println(name + "=" + ConfigDef.convertToString(key.defaultValue, key.type));
        }
    }

    static void write(File directory) throws Exception {
        directory.mkdirs();
        LogSegment segment = LogSegment.open(directory, BASE, config(), Time.SYSTEM, 0, false);
        long offset = BASE;
        Compression[] codecs = {Compression.NONE, Compression.gzip().build(), Compression.lz4().build()};
        long[] times = {0, 5, 3, 3, 9, 9, 20, 1, 2, 21, 22, 22, 7, 30, 29, 28, 31, 31, 40, 2};
        for (int number = 0; number < times.length; number++) {
            SimpleRecord[] records = new SimpleRecord[1 + number % 3];
            for (int each = 0; each < records.length; each++) {
                records[each] = new SimpleRecord(
                    NOW + times[number] + each % 2, ("k" + number).getBytes(), new byte[60 + 10 * (number % 4)]);
            }
            MemoryRecords batch = MemoryRecords.withIdempotentRecords(
                RecordBatch.CURRENT_MAGIC_VALUE, offset, codecs[number % 3], 7L, (short) 1, (int) (offset - BASE),
                2 + number / 8, records);
            segment.append(offset + records.length - 1, batch);
            offset += records.length;
        }
        segment.onBecomeInactiveSegment();
        segment.flush();
        segment.close();

        Map<Long, ProducerStateEntry> producers = new TreeMap<>();
        producers.put(7L, withBatch(
            new ProducerStateEntry(7L, (short) 1, -1, NOW + 2, OptionalLong.empty()), 38, offset - 1, 1));
        producers.put(9L, withBatch(
            new ProducerStateEntry(9L, (short) 3, 4, NOW + 8, OptionalLong.of(1005)), 0, 1010, 2));
        ProducerStateManager.writeSnapshot(new File(directory, String.format("%020d.snapshot", offset)), producers, true);

        TransactionIndex transactions = new TransactionIndex(BASE, new File(directory, String.format("%020d.txnindex", BASE)));
        transactions.append(aborted(7, 1001, 1004, 1002));
        transactions.append(aborted(9, 1005, 1020, 1021));
        transactions.flush();
        transactions.close();

        new LeaderEpochCheckpointFile(LeaderEpochCheckpointFile.newFile(directory), null)
            .write(List.of(new EpochEntry(2, BASE), new EpochEntry(3, 1015), new EpochEntry(4, 1031)));
        Map<TopicPartition, Long> offsets = new HashMap<>();
        offsets.put(PARTITION, 1039L);
        new OffsetCheckpointFile(new File(directory, "recovery-point-offset-checkpoint"), null).write(offsets);
        PartitionMetadataFile metadata = new PartitionMetadataFile(PartitionMetadataFile.newFile(directory), null);
        metadata.record(Uuid.fromString("AAAAAAAAAAAAAAAAAAAAAQ"));
        metadata.maybeFlush();
    }

    /** Adds the producer's last batch. Kafka's method for it is not public. */
    static ProducerStateEntry withBatch(ProducerStateEntry entry, int lastSequence, long lastOffset, int offsetDelta)
            throws Exception {
        Method add = ProducerStateEntry.class.getDeclaredMethod(
            "addBatch", short.class, int.class, long.class, int.class, long.class);
        add.setAccessible(true);
        add.invoke(entry, entry.producerEpoch(), lastSequence, lastOffset, offsetDelta, entry.lastTimestamp());
        return entry;
    }

    static AbortedTxn aborted(long producer, long first, long last, long stable) {
        return new AbortedTxn().setProducerId(producer).setFirstOffset(first).setLastOffset(last).setLastStableOffset(stable);
    }

    static int firstSequence(ProducerStateEntry entry) {
        return entry.batchMetadata().stream().mapToInt(BatchMetadata::firstSeq).findFirst().orElse(-1);
    }

    static int lastSequence(ProducerStateEntry entry) {
        return entry.batchMetadata().stream().mapToInt(BatchMetadata::lastSeq).reduce(-1, (earlier, later) -> later);
    }

    static void read(File directory) throws Exception {
        File[] files = directory.listFiles();
        Arrays.sort(files);
        long end = 0;
        for (File file : files) {
            if (file.getName().endsWith(".log")) {
                end = readSegment(directory, Long.parseLong(file.getName().substring(0, 20)));
            }
        }
        ProducerStateManager producers = new ProducerStateManager(
            PARTITION, directory, 900_000, new ProducerStateManagerConfig(86_400_000, false), Time.SYSTEM);
        producers.truncateAndReload(0, end, NOW);
        System.out.println("producers at " + producers.mapEndOffset());
        new TreeMap<>(producers.activeProducers()).forEach((id, entry) -> System.out.println(
            "producer " + id + " epoch " + entry.producerEpoch() + " sequences " + firstSequence(entry) + "-" + lastSequence(entry)
            + " offsets " + entry.firstDataOffset() + "-" + entry.lastDataOffset()));
        for (EpochEntry epoch : new LeaderEpochCheckpointFile(LeaderEpochCheckpointFile.newFile(directory), null).read()) {
            System.out.println("epoch " + epoch.epoch() + " from " + epoch.startOffset());
        }
        System.out.println("topic " + new PartitionMetadataFile(PartitionMetadataFile.newFile(directory), null).read().topicId());
    }

    static void transactions(File directory) throws Exception {
        File[] logs = directory.listFiles((parent, name) -> name.endsWith(".log"));
        Arrays.sort(logs);
        ProducerStateManager producers = new ProducerStateManager(
            PARTITION, directory, 900_000, new ProducerStateManagerConfig(86_400_000, false), Time.SYSTEM);
        long end = 0;
        for (File log : logs) {
            end = printAborted(directory, Long.parseLong(log.getName().substring(0, 20)));
        }
        producers.truncateAndReload(0, end, NOW);
        printProducers(producers);
        System.out.println("from the records:");
        producers = new ProducerStateManager(
            PARTITION, directory, 900_000, new ProducerStateManagerConfig(86_400_000, false), Time.SYSTEM);
        LeaderEpochFileCache epochs = new LeaderEpochFileCache(
            PARTITION, new LeaderEpochCheckpointFile(LeaderEpochCheckpointFile.newFile(directory), null),
            new KafkaScheduler(1));
        for (File log : logs) {
            long base = Long.parseLong(log.getName().substring(0, 20));
            LogSegment segment = LogSegment.open(directory, base, config(), Time.SYSTEM, true, 0, false, "");
            segment.recover(producers, epochs);
            segment.flush();
            segment.close();
            printAborted(directory, base);
        }
        printProducers(producers);
    }

    static long printAborted(File directory, long base) throws Exception {
        LogSegment segment = LogSegment.open(directory, base, config(), Time.SYSTEM, true, 0, false, "");
        for (AbortedTxn aborted : segment.txnIndex().allAbortedTxns()) {
            System.out.println("aborted " + aborted.producerId() + " from " + aborted.firstOffset() + " to "
                + aborted.lastOffset() + ", stable to " + aborted.lastStableOffset());
        }
        long next = segment.readNextOffset();
        segment.close();
        return next;
    }

    static void printProducers(ProducerStateManager producers) {
        new TreeMap<>(producers.activeProducers()).forEach((id, entry) -> System.out.println(
            "producer " + id + " epoch " + entry.producerEpoch() + " coordinator " + entry.coordinatorEpoch()
            + " open from " + entry.currentTxnFirstOffset().orElse(-1) + " last sequence " + lastSequence(entry)));
    }

    static long readSegment(File directory, long base) throws Exception {
        LogSegment segment = LogSegment.open(directory, base, config(), Time.SYSTEM, true, 0, false, "");
        segment.sanityCheck(false);
        segment.offsetIndex().sanityCheck();
        segment.timeIndex().sanityCheck();
        long next = segment.readNextOffset();
        System.out.println("segment " + base + " to " + next + " of " + segment.size() + " bytes, latest "
            + segment.readMaxTimestampAndOffsetSoFar().timestamp() + " at " + segment.readMaxTimestampAndOffsetSoFar().offset());
        for (RecordBatch batch : segment.log().batches()) {
            batch.ensureValid();
            int position = segment.translateOffset(batch.lastOffset()).position;
            System.out.println("batch " + batch.baseOffset() + " at " + position + ", time "
                + segment.findOffsetByTimestamp(batch.maxTimestamp(), base, Integer.MAX_VALUE).get().offset);
        }
        segment.close();
        return next;
    }
}
