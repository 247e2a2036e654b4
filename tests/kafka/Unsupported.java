// What a store below feature level 3 refuses: java -cp 'jars/*' Unsupported.java ADDRESS

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.*;

public class Unsupported {
    static final Duration WAIT = Duration.ofSeconds(30);

    static void attempt(String what, Runnable program) {
        try {
            program.run();
            System.out.println(what + ": no error");
        } catch (KafkaException error) {
            System.out.println(what + ": " + error);
        }
    }

    public static void main(String[] args) {
        var text = new StringDeserializer();
        attempt("consumer", () -> {
            Map<String, Object> options = Map.of("bootstrap.servers", args[0], "group.id", "java", "group.protocol", "consumer");
            var consumer = new KafkaConsumer<>(options, text, text);
            consumer.subscribe(List.of("orders"));
            consumer.poll(WAIT);
        });
        attempt("share", () -> {
            var consumer = new KafkaShareConsumer<>(Map.<String, Object>of("bootstrap.servers", args[0], "group.id", "java"), text, text);
            consumer.subscribe(List.of("orders"));
            consumer.poll(WAIT);
        });
        attempt("transactions", () -> {
            Map<String, Object> options = Map.of("bootstrap.servers", args[0], "transactional.id", "java");
            new KafkaProducer<>(options, new StringSerializer(), new StringSerializer()).initTransactions();
        });
        System.exit(0);
    }
}
