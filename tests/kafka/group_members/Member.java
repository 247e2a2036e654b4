// A group member for members.py, with Java's consumer.
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Member {
    public static void main(String[] words) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", words[0], "group.id", words[1],
            "auto.offset.reset", "earliest", "enable.auto.commit", "false");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(words[2].split(",")));
        while (true) {
            try {
                var records = consumer.poll(Duration.ofMillis(200));
                for (var one : records) System.out.println("read " + one.value());
                if (!records.isEmpty()) consumer.commitSync(Duration.ofSeconds(20));
            } catch (KafkaException error) {
                System.out.println("error " + error);
            }
        }
    }
}
