// Java's consumer with group.protocol=consumer, and Kafka's tool for groups: java -cp 'jars/*' Consumers.java ADDRESS TOPIC

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.tools.consumer.group.ConsumerGroupCommand;

public class Consumers {
    static String address, topic;

    static KafkaConsumer<String, String> consumer(String name, String protocol) {
        Map<String, Object> options = Map.of("bootstrap.servers", address, "group.id", topic, "client.id", name,
            "group.protocol", protocol, "auto.offset.reset", "earliest", "enable.auto.commit", false, "fetch.max.wait.ms", 50);
        var consumer = new KafkaConsumer<>(options, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    /** Poll until each consumer has so many partitions and all together have read so many records. */
    static List<String> read(List<KafkaConsumer<String, String>> consumers, int partitions, int records) {
        List<String> seen = new ArrayList<>();
        long until = System.nanoTime() + Duration.ofSeconds(40).toNanos();
        while (seen.size() < records || consumers.stream().anyMatch(one -> one.assignment().size() != partitions)) {
            if (System.nanoTime() > until) throw new IllegalStateException("only " + seen);
            for (var one : consumers) one.poll(Duration.ofMillis(20)).forEach(record -> seen.add(record.value()));
        }
        Collections.sort(seen);
        return seen;
    }

    static void produce(String prefix) {
        Map<String, Object> options = Map.of("bootstrap.servers", address);
        try (var producer = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer())) {
            for (int n = 0; n < 8; n++) producer.send(new ProducerRecord<>(topic, n % 4, null, prefix + n));
        }
    }

    /** Print the tool's lines about this group, without member ids and without who has which partition. */
    static void tool(String words) {
        PrintStream out = System.out;
        ByteArrayOutputStream said = new ByteArrayOutputStream();
        System.setOut(new PrintStream(said, true));
        ConsumerGroupCommand.main(("--bootstrap-server " + address + " " + words).split(" "));
        System.setOut(out);
        said.toString().lines().filter(line -> line.contains(topic))
            .map(line -> line.replaceAll("\\S+ +/127.0.0.1 +\\S+", "member").replaceAll(" +", " ")).sorted().forEach(out::println);
    }

    public static void main(String[] args) throws Exception {
        address = args[0];
        topic = args[1];
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", address))) {
            admin.createTopics(List.of(new NewTopic(topic, 4, (short) 1))).all().get();
            try (var stays = consumer("stays", "consumer")) {
                try (var leaves = consumer("leaves", "consumer")) {
                    read(List.of(stays, leaves), 2, 0);
                    produce("a");
                    System.out.println(read(List.of(stays, leaves), 2, 8));
                    stays.commitSync();
                    leaves.commitSync();
                    tool("--describe --group " + topic);
                    tool("--describe --members --group " + topic);
                    tool("--describe --state --group " + topic);
                    tool("--list --type consumer --state stable");
                }
                produce("b");
                System.out.println(read(List.of(stays), 4, 8));
                stays.commitSync();
            }
            tool("--reset-offsets --shift-by -1 --execute --topic " + topic + " --group " + topic);
            try (var classic = consumer("classic", "classic")) {
                System.out.println(read(List.of(classic), 4, 4));
                System.out.println(admin.describeConsumerGroups(List.of(topic)).all().get().get(topic).type());
            }
            tool("--delete --group " + topic);
        }
    }
}
