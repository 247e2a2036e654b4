// Runs a group with each assignor and a consumer in each zone, and prints their partitions.

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Racks {
    public static void main(String[] args) {
        var groups = List.of(
            Map.of("partition.assignment.strategy", RangeAssignor.class.getName()),
            Map.of("partition.assignment.strategy", CooperativeStickyAssignor.class.getName()),
            Map.of("group.protocol", "consumer"),
            Map.of("group.protocol", "consumer", "group.remote.assignor", "range"));
        var consumers = new ArrayList<Consumer<String, String>>();
        for (var group : groups) {
            for (String zone : List.of("a", "b", "c")) {
                var options = new HashMap<String, Object>(group);
                options.putAll(Map.of(
                    "bootstrap.servers", args[0], "group.id", "java-" + groups.indexOf(group), "client.rack", zone));
                var consumer = new KafkaConsumer<>(options, new StringDeserializer(), new StringDeserializer());
                consumer.subscribe(List.of("orders"));
                consumers.add(consumer);
            }
        }
        while (!consumers.stream().allMatch(one -> one.assignment().size() == 4))
            consumers.forEach(one -> one.poll(Duration.ofMillis(10)));
        for (var one : consumers)
            System.out.println(one.assignment().stream().map(TopicPartition::partition).sorted().toList());
        System.exit(0);
    }
}
