// A producer and a consumer with Java's default settings, which write the rig's history:
// DefaultClients HISTORY PARTITIONS [SETTING=VALUE...]

import java.io.FileOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Properties;
import java.util.UUID;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class DefaultClients {
    static FileOutputStream history;
    static UUID life;

    static void note(String format, Object... values) {
        try {
            history.write(("\t[" + String.format(format, values).replace('\'', '"') + "]\n").getBytes());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    // This is the clock of Python's time.monotonic.
    static double now() {
        return System.nanoTime() / 1e9;
    }

    static void produce(Properties settings, int partitions) throws InterruptedException {
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        for (int number = 0; ; number++) {
            String name = "java-" + number;
            int partition = number % partitions;
            double began = now();
            long timestamp = System.currentTimeMillis();
            note("'sent?', 'orders', %s, '%s', 'java', 'java/1', '', 'good', '', %s", partition, name, timestamp);
            // The label ends with the checksum of its padding, which is empty.
            var record = new ProducerRecord<>("orders", partition, timestamp, "java", name + " good " + began + " 0 ");
            producer.send(record, (stored, error) -> {
                if (error != null) {
                    note("'error', 'Java producer', '%s'", error.getClass().getName());
                    return;
                }
                note("'sent', 'orders', '%s', %s", name, stored.offset());
                note("'progress', 'Java producer', '%s', %s, %s", partition, began, now());
            });
            Thread.sleep(200);
        }
    }

    static void consume(Properties settings) {
        settings.put("group.id", "java");
        settings.put("auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("orders"), new ConsumerRebalanceListener() {
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                life = UUID.randomUUID();
                note("'opened', '%s'", life);
            }
        });
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                String[] label = record.value().split(" ");
                note("'got', 'orders', 'Java consumer', '%s', %s, %s, '%s'",
                    life, record.partition(), record.offset(), label[0]);
                note("'progress', 'Java consumer', '%s', %s, %s", record.partition(), label[2], now());
            }
        }
    }

    public static void main(String[] words) throws Exception {
        history = new FileOutputStream(words[0], true);
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            note("'error', 'Java', '%s'", error.getClass().getName());
        });
        var settings = new Properties();
        for (String word : Arrays.copyOfRange(words, 2, words.length)) {
            String[] setting = word.split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        new Thread(() -> consume((Properties) settings.clone())).start();
        produce(settings, Integer.parseInt(words[1]));
    }
}
