// Java's share consumer. It renews locks too if the client can: java Shares ADDRESS TOPIC

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

public class Shares {
    static final Duration POLL = Duration.ofMillis(100);
    static String address, topic;

    static KafkaShareConsumer<String, String> consumer(Admin admin, String group, Map<String, Object> more) throws Exception {
        var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), List.of(earliest))).all().get();
        var options = new HashMap<String, Object>(Map.of("bootstrap.servers", address, "group.id", group, "fetch.max.wait.ms", 50));
        options.putAll(more);
        var consumer = new KafkaShareConsumer<>(options, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    static String shown(ConsumerRecord<String, String> record) {
        return record.value() + "#" + record.deliveryCount().get();
    }

    static void commit(KafkaShareConsumer<String, String> consumer) {
        for (var error : consumer.commitSync().values()) if (error.isPresent()) throw error.get();
    }

    static void implicit(Admin admin) throws Exception {
        var seen = new TreeSet<String>();
        try (var consumer = consumer(admin, topic + "-implicit", Map.of())) {
            while (seen.size() < 6) for (var record : consumer.poll(POLL)) seen.add(shown(record));
            commit(consumer);
            var group = admin.describeShareGroups(List.of(topic + "-implicit")).all().get().get(topic + "-implicit");
            var member = group.members().iterator().next();
            System.out.println(group.groupState() + " with " + member.assignment().topicPartitions().size() + " partitions");
        }
        System.out.println("implicit: " + seen);
    }

    /** Releases one message until it has reached the limit of five deliveries, and rejects another. */
    static void explicit(Admin admin) throws Exception {
        var seen = new TreeSet<String>();
        try (var consumer = consumer(admin, topic + "-explicit", Map.of("share.acknowledgement.mode", "explicit"))) {
            while (seen.size() < 10) {
                for (var record : consumer.poll(POLL)) {
                    seen.add(shown(record));
                    var others = record.value().equals("m2") ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT;
                    consumer.acknowledge(record, record.value().equals("m1") ? AcknowledgeType.RELEASE : others);
                }
                commit(consumer);
            }
        }
        System.out.println("explicit: " + seen);
    }

    /** Takes one message at a time, and renews its lock once before it accepts it. */
    static void renewing(Admin admin) throws Exception {
        var seen = new ArrayList<String>();
        Map<String, Object> options = Map.of("share.acknowledgement.mode", "explicit", "share.acquire.mode", "record_limit", "max.poll.records", 1);
        try (var consumer = consumer(admin, topic + "-renewing", options)) {
            while (seen.size() < 12) {
                var records = consumer.poll(POLL);
                if (records.count() > 1) throw new IllegalStateException(records.count() + " records");
                for (var record : records) {
                    consumer.acknowledge(record, AcknowledgeType.valueOf(seen.contains(shown(record)) ? "ACCEPT" : "RENEW"));
                    seen.add(shown(record));
                }
                commit(consumer);
            }
        }
        System.out.println("renewed: " + new TreeSet<>(seen));
    }

    public static void main(String[] args) throws Exception {
        address = args[0];
        topic = args[1];
        Map<String, Object> options = Map.of("bootstrap.servers", address);
        try (var admin = Admin.create(options)) {
            admin.createTopics(List.of(new NewTopic(topic, 2, (short) 1))).all().get();
            try (var producer = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer())) {
                for (int number = 0; number < 6; number++) producer.send(new ProducerRecord<>(topic, number / 3, "k", "m" + number));
            }
            implicit(admin);
            explicit(admin);
            if (AcknowledgeType.values().length > 3) renewing(admin);
        }
    }
}
