// A worker of a share group that runs until it is killed: java ShareWorker ADDRESS TOPIC GROUP
// It prints "took VALUE DELIVERIES" for each message, and "done VALUE" once its acknowledgement is durable.

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public class ShareWorker {
    public static void main(String[] args) {
        Map<String, Object> options = Map.of("bootstrap.servers", args[0], "group.id", args[2], "max.poll.records", 20);
        var consumer = new KafkaShareConsumer<>(options, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(args[1]));
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            for (var record : records) System.out.println("took " + record.value() + " " + record.deliveryCount().get());
            consumer.commitSync().forEach((partition, error) -> {
                if (error.isPresent()) return;
                for (var record : records.records(new TopicPartition(partition.topic(), partition.partition())))
                    System.out.println("done " + record.value());
            });
        }
    }
}
