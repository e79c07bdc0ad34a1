// Checks share groups with KafkaShareConsumer: `Share.java BROKERS`. See ../README.md.

import static org.apache.kafka.clients.consumer.AcknowledgeType.ACCEPT;
import static org.apache.kafka.clients.consumer.AcknowledgeType.REJECT;
import static org.apache.kafka.clients.consumer.AcknowledgeType.RELEASE;
import static org.apache.kafka.clients.consumer.AcknowledgeType.RENEW;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Share {
    static String brokers;

    static void expect(Object got, Object wanted) {
        if (!got.equals(wanted)) {
            throw new AssertionError(got + ", not " + wanted);
        }
    }

    /** Produces one compressed batch. */
    static void send(String topic, int count) {
        Map<String, Object> settings = Map.of("bootstrap.servers", brokers, "linger.ms", 60_000, "compression.type", "lz4");
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int number = 0; number < count; number++) {
                producer.send(new ProducerRecord<>(topic, "value"));
            }
        }
    }

    /** Creates a topic with one batch, and a share group of the same name that starts at its first record. */
    static void createQueue(String name, int count) throws Exception {
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", brokers))) {
            admin.createTopics(List.of(new NewTopic(name, Optional.of(1), Optional.empty()))).all().get();
            send(name, count);
            admin.alterShareGroupOffsets(name, Map.of(new TopicPartition(name, 0), 0L)).all().get();
        }
    }

    static class Member implements AutoCloseable {
        final KafkaShareConsumer<String, String> consumer;
        final List<ConsumerRecord<String, String>> records = new ArrayList<>();

        Member(String name, String acknowledgementMode, String acquireMode) {
            var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", brokers, "group.id", name));
            settings.put("share.acknowledgement.mode", acknowledgementMode);
            settings.put("share.acquire.mode", acquireMode);
            settings.put("max.poll.records", 2);
            consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
            consumer.subscribe(List.of(name));
        }

        /** The next records are `wanted`, each as OFFSET:DELIVERY_COUNT. */
        void poll(String wanted) {
            records.clear();
            for (var deadline = Instant.now().plusSeconds(60); records.isEmpty() && Instant.now().isBefore(deadline); ) {
                consumer.poll(Duration.ofMillis(100)).forEach(records::add);
            }
            var got = records.stream().map(record -> record.offset() + ":" + record.deliveryCount().orElseThrow());
            expect(String.join(" ", got.toList()), wanted);
        }

        void commit(AcknowledgeType... types) {
            for (int index = 0; index < types.length; index++) {
                consumer.acknowledge(records.get(index), types[index]);
            }
            consumer.commitSync().values().forEach(error -> expect(error, Optional.empty()));
        }

        @Override
        public void close() {
            consumer.close();
        }
    }

    static void implicit() throws Exception {
        createQueue("java.implicit", 3);
        try (var member = new Member("java.implicit", "implicit", "batch_optimized")) {
            member.poll("0:1 1:1 2:1");
            send("java.implicit", 1);
            member.poll("3:1");
        }
        // Closing released the last poll's record, and no other.
        try (var member = new Member("java.implicit", "implicit", "batch_optimized")) {
            member.poll("3:2");
            member.commit();
        }
    }

    static void explicit() throws Exception {
        createQueue("java.explicit", 4);
        try (var member = new Member("java.explicit", "explicit", "batch_optimized")) {
            member.poll("0:1 1:1 2:1 3:1");
            expect(member.consumer.acquisitionLockTimeoutMs(), Optional.of(30_000));
            member.commit(ACCEPT, REJECT, RENEW, ACCEPT);
            // The client returns a renewed record again.
            member.poll("2:1");
            member.commit(RELEASE);
            member.poll("2:2");
            member.commit(ACCEPT);
        }
        send("java.explicit", 1);
        try (var member = new Member("java.explicit", "explicit", "batch_optimized")) {
            member.poll("4:1");
        }
    }

    static void recordLimit() throws Exception {
        createQueue("java.limit", 5);
        try (var first = new Member("java.limit", "explicit", "record_limit");
                var second = new Member("java.limit", "explicit", "record_limit")) {
            first.poll("0:1 1:1");
            second.poll("2:1 3:1");
            second.commit(ACCEPT, ACCEPT);
            second.poll("4:1");
            first.commit(ACCEPT, ACCEPT);
        }
    }

    public static void main(String[] arguments) throws Exception {
        brokers = arguments[0];
        implicit();
        explicit();
        recordLimit();
    }
}
