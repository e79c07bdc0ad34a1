// Counts keys with Kafka Streams, exactly once, and reads the counts: each is one more than the one before. See ../README.md.

import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Produced;

public class Counts {
    static final int ALL = 8000, KEYS = 10, AHEAD = 200;

    static void fail(Object why) {
        System.err.println(why);
        System.exit(1);
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, problem) -> fail(problem + ": " + problem.getCause()));
        Map<String, Object> brokers = Map.of("bootstrap.servers", arguments[0]);
        Admin.create(brokers).createTopics(List.of(new NewTopic("in", 3, (short) 3), new NewTopic("out", 3, (short) 3))).all().get();
        var text = Serdes.String();
        var builder = new StreamsBuilder();
        builder.stream("in", Consumed.with(text, text)).groupBy((key, value) -> value, Grouped.with(text, text)).count()
            .toStream().to("out", Produced.with(text, Serdes.Long()));
        new KafkaStreams(builder.build(), new StreamsConfig(Map.of(
            "bootstrap.servers", arguments[0], "state.dir", arguments[1], "application.id", "counts",
            "processing.guarantee", "exactly_once_v2", "statestore.cache.max.bytes", 0, "repartition.purge.interval.ms", 500))).start();

        var producer = new KafkaProducer<>(brokers, text.serializer(), text.serializer());
        Map<String, Object> committed = Map.of("bootstrap.servers", arguments[0], "isolation.level", "read_committed",
            "auto.offset.reset", "earliest", "group.id", "reader", "group.protocol", "consumer");
        var reader = new KafkaConsumer<>(committed, text.deserializer(), Serdes.Long().deserializer());
        reader.subscribe(List.of("out"));
        var counts = new HashMap<String, Long>();
        var offsets = new HashMap<Integer, Long>();
        var deadline = Instant.now().plusSeconds(240);
        for (int sent = 0, read = 0; read < ALL;) {
            if (Instant.now().isAfter(deadline)) fail("only " + counts);
            for (; sent < Math.min(ALL, read + AHEAD); sent++) {
                producer.send(new ProducerRecord<>("in", "" + sent, "" + sent % KEYS));
            }
            for (var record : reader.poll(Duration.ofMillis(100))) {
                // A member that joins again goes on from what it has committed.
                if (record.offset() <= offsets.getOrDefault(record.partition(), -1L)) continue;
                offsets.put(record.partition(), record.offset());
                long count = counts.merge(record.key(), 1L, Long::sum);
                if (count != record.value() || count > ALL / KEYS) fail(record + " after " + counts);
                if (++read % (ALL / 4) == 0) System.out.println("a quarter");
            }
        }
        System.exit(0);
    }
}
