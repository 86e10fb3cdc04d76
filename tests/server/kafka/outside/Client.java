import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.header.Headers;
import org.apache.kafka.common.serialization.*;

/** Takes topics through their lives with Kafka's own client, and prints what it sees. The argument is host:port. */
public class Client {
    static final String TOPIC = "orders", GROUP = "kitchen";
    static final TopicPartition COMPRESSED = new TopicPartition(TOPIC, 0), NULLS = new TopicPartition(TOPIC, 1);
    static final long EPOCH_MS = 1_700_000_000_000L;
    static String bootstrap;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        try (var admin = AdminClient.create(settings(Map.of()))) {
            create(admin);
            var values = produceCompressed();
            produceNulls();
            consumeAndCommit(admin, values);
            resumeAndSearch();
            delete(admin);
            transact(admin);
            share(admin);
        }
    }

    static void create(AdminClient admin) throws Exception {
        print("brokers", admin.describeCluster().nodes().get().size());
        var topics = List.of(new NewTopic(TOPIC, 1, (short) 1).configs(Map.of("retention.ms", "-1")));
        admin.createTopics(topics).all().get();
        try {
            admin.createTopics(topics).all().get();
        } catch (ExecutionException refusal) {
            print("created again", refusal.getCause().getClass().getSimpleName());
        }
        admin.createPartitions(Map.of(TOPIC, NewPartitions.increaseTo(2))).all().get();
        print("partitions", admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC).partitions().size());
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, TOPIC);
        print("retention.ms", admin.describeConfigs(List.of(topic)).all().get().get(topic).get("retention.ms").value());
    }

    /** Sends one batch with each compression, the records 10 ms apart, and returns their values. */
    static List<String> produceCompressed() throws Exception {
        var values = new ArrayList<String>();
        for (var compression : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
            try (var producer = producer(compression)) {
                Future<RecordMetadata> last = null;
                for (int n = 0; n < 3; n++) {
                    var value = (compression + n).repeat(100);
                    last = producer.send(new ProducerRecord<>(TOPIC, 0, EPOCH_MS + 10 * values.size(), "key", value));
                    values.add(value);
                }
                producer.flush();
                print(compression + " ends at", last.get().offset());
            }
        }
        return values;
    }

    static void produceNulls() throws Exception {
        try (var producer = producer("none")) {
            var record = new ProducerRecord<String, String>(TOPIC, 1, 0L, null, "");
            record.headers().add("twice", "1".getBytes(UTF_8)).add("empty", new byte[0]);
            record.headers().add("null", null).add("twice", "2".getBytes(UTF_8));
            var tombstone = new ProducerRecord<String, String>(TOPIC, 1, 7L, "", null);
            var sent = List.of(producer.send(record), producer.send(tombstone));
            producer.flush();
            for (var each : sent) each.get();
        }
    }

    static void consumeAndCommit(AdminClient admin, List<String> sent) throws Exception {
        try (var consumer = member()) {
            var values = new ArrayList<String>();
            for (var each : poll(consumer, sent.size() + 2)) {
                if (each.partition() == COMPRESSED.partition()) values.add(each.value());
                else print("record", each.timestamp(), quoted(each.key()), quoted(each.value()), listed(each.headers()));
            }
            print("values", values.equals(sent) ? "as sent" : values);
            consumer.commitSync(Map.of(COMPRESSED, new OffsetAndMetadata(7, "note"), NULLS, new OffsetAndMetadata(2)));
            var group = admin.describeConsumerGroups(List.of(GROUP)).all().get().get(GROUP);
            for (var member : group.members()) {
                print("member", group.groupState(), member.assignment().topicPartitions().size());
            }
        }
        var committed = admin.listConsumerGroupOffsets(GROUP).partitionsToOffsetAndMetadata().get().get(COMPRESSED);
        print("committed", committed.offset(), committed.metadata());
    }

    static void resumeAndSearch() {
        try (var consumer = member()) {
            print("resumed at", poll(consumer, 1).get(0).offset());
            for (long ms : new long[] {-1, 40, 95, 141}) {
                var found = consumer.offsetsForTimes(Map.of(COMPRESSED, EPOCH_MS + ms)).get(COMPRESSED);
                print("time " + ms, found == null ? "none" : found.offset() + " at " + (found.timestamp() - EPOCH_MS));
            }
        }
    }

    static void delete(AdminClient admin) throws Exception {
        admin.deleteRecords(Map.of(COMPRESSED, RecordsToDelete.beforeOffset(4))).all().get();
        print("offsets", offset(admin, OffsetSpec.earliest()), offset(admin, OffsetSpec.latest()));
        admin.deleteTopics(List.of(TOPIC)).all().get();
        print("still listed", admin.listTopics().names().get().contains(TOPIC));
    }

    /** Commits, aborts and commits, each time with an offset for a member of a KIP-848 group. */
    static void transact(AdminClient admin) throws Exception {
        var bills = new TopicPartition("bills", 0);
        admin.createTopics(List.of(new NewTopic(bills.topic(), 1, (short) 1))).all().get();
        var reading = settings(Map.of("group.id", "till", "group.protocol", "consumer", "enable.auto.commit", false,
            "auto.offset.reset", "earliest", "isolation.level", "read_committed", "fetch.max.wait.ms", 50));
        var writing = settings(Map.of("transactional.id", "till"));
        try (var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer());
             var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer());
             var plain = producer("none")) {
            plain.send(new ProducerRecord<>(bills.topic(), "plain"));
            plain.flush();
            consumer.subscribe(List.of(bills.topic()));
            print("read", poll(consumer, 1).get(0).value());
            var group = admin.describeConsumerGroups(List.of("till")).all().get().get("till");
            for (var member : group.members()) print("member", group.type(), member.assignment().topicPartitions());
            producer.initTransactions();
            for (var value : List.of("first", "aborted", "last")) {
                producer.beginTransaction();
                long offset = producer.send(new ProducerRecord<>(bills.topic(), value)).get().offset();
                producer.sendOffsetsToTransaction(Map.of(bills, new OffsetAndMetadata(offset)), consumer.groupMetadata());
                if (value.equals("aborted")) producer.abortTransaction();
                else producer.commitTransaction();
                print(value + " transaction", "at", offset, "group at", consumer.committed(Set.of(bills)).get(bills).offset());
            }
            print("read committed", poll(consumer, 2).stream().map(ConsumerRecord::value).toList());
        }
    }

    /** Answers each record at first as its value says. Only the released one may come again. */
    static void share(AdminClient admin) throws Exception {
        admin.createTopics(List.of(new NewTopic("jobs", 1, (short) 1))).all().get();
        var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
        var group = new ConfigResource(ConfigResource.Type.GROUP, "cooks");
        admin.incrementalAlterConfigs(Map.of(group, List.of(earliest))).all().get();
        var settings = settings(Map.of("group.id", "cooks", "share.acknowledgement.mode", "explicit", "fetch.max.wait.ms", 50));
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
             var producer = producer("none")) {
            for (var value : List.of("ACCEPT", "REJECT", "RELEASE")) producer.send(new ProducerRecord<>("jobs", value));
            producer.flush();
            consumer.subscribe(List.of("jobs"));
            for (int deliveries = 0; deliveries < 4; ) {
                for (var each : consumer.poll(Duration.ofMinutes(1))) {
                    int count = each.deliveryCount().orElseThrow();
                    print("shared", each.offset(), each.value(), "delivery", count);
                    consumer.acknowledge(each, count == 1 ? AcknowledgeType.valueOf(each.value()) : AcknowledgeType.ACCEPT);
                    deliveries++;
                }
                for (var refusal : consumer.commitSync().values()) if (refusal.isPresent()) throw refusal.get();
            }
        }
    }

    static long offset(AdminClient admin, OffsetSpec which) throws Exception {
        return admin.listOffsets(Map.of(COMPRESSED, which)).all().get().get(COMPRESSED).offset();
    }

    /** A producer that sends when it is flushed. */
    static Producer<String, String> producer(String compression) {
        var settings = settings(Map.of("compression.type", compression, "linger.ms", 60_000));
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    static Consumer<String, String> member() {
        var settings = settings(Map.of("group.id", GROUP, "auto.offset.reset", "earliest", "enable.auto.commit", false));
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(TOPIC));
        return consumer;
    }

    static Map<String, Object> settings(Map<String, Object> own) {
        var settings = new HashMap<>(own);
        settings.put("bootstrap.servers", bootstrap);
        return settings;
    }

    static List<ConsumerRecord<String, String>> poll(Consumer<String, String> consumer, int atLeast) {
        var records = new ArrayList<ConsumerRecord<String, String>>();
        while (records.size() < atLeast) consumer.poll(Duration.ofMinutes(1)).forEach(records::add);
        return records;
    }

    static List<String> listed(Headers headers) {
        var texts = new ArrayList<String>();
        for (var each : headers) {
            texts.add(each.key() + "=" + (each.value() == null ? null : quoted(new String(each.value(), UTF_8))));
        }
        return texts;
    }

    static String quoted(String text) {
        return text == null ? "null" : "'" + text + "'";
    }

    static void print(String what, Object... values) {
        var line = new StringBuilder(what + ":");
        for (var value : values) line.append(" ").append(value);
        System.out.println(line);
    }
}
