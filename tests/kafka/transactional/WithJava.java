// Interprets the commands of interpreters.py with Java's client.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class WithJava {
    static String address, topic;
    static TopicPartition input, place;
    static final Map<String, Producer<String, String>> producers = new HashMap<>();
    static final Map<String, Consumer<String, String>> idle = new HashMap<>();
    static Consumer<String, String> consumer;

    static Consumer<String, String> consumerWith(String isolation) {
        Map<String, Object> options = Map.of(
            "bootstrap.servers", address, "group.id", topic, "enable.auto.commit", false,
            "isolation.level", isolation, "max.poll.records", 1, "fetch.max.wait.ms", 100);
        return new KafkaConsumer<>(options, new StringDeserializer(), new StringDeserializer());
    }

    static Consumer<String, String> idleWith(String isolation) {
        return idle.computeIfAbsent(isolation, WithJava::consumerWith);
    }

    static String poll() {
        for (ConsumerRecord<String, String> one : consumer.poll(Duration.ofMillis(20)))
            return one.offset() + "=" + one.value();
        return null;
    }

    static Object run(String[] words) throws Exception {
        Producer<String, String> producer = words.length > 1 ? producers.get(words[1]) : null;
        switch (words[0]) {
            case "init" -> {
                Map<String, Object> options = Map.of(
                    "bootstrap.servers", address, "transactional.id", topic + "-" + words[2],
                    "transaction.timeout.ms", words[3]);
                producers.put(words[1], new KafkaProducer<>(options, new StringSerializer(), new StringSerializer()));
                producers.get(words[1]).initTransactions();
            }
            case "begin" -> producer.beginTransaction();
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            case "send" -> {
                return producer.send(new ProducerRecord<>(topic, Integer.valueOf(words[2]), null, words[3])).get().offset();
            }
            case "offsets" -> producer.sendOffsetsToTransaction(
                Map.of(input, new OffsetAndMetadata(Long.parseLong(words[2]))), idleWith("read_committed").groupMetadata());
            case "committed" -> {
                OffsetAndMetadata found = idleWith("read_committed").committed(Set.of(input)).get(input);
                return found == null ? -1 : found.offset();
            }
            case "end" -> {
                TopicPartition first = new TopicPartition(topic, 0);
                return idleWith(words[1]).endOffsets(Set.of(first)).get(first);
            }
            case "open" -> {
                if (consumer != null) consumer.close();
                consumer = consumerWith(words[2]);
                place = new TopicPartition(topic, Integer.parseInt(words[1]));
                consumer.assign(Set.of(place));
                consumer.seek(place, Long.parseLong(words[3]));
            }
            case "next" -> {
                String message = null;
                while (message == null) message = poll();
                return message;
            }
            case "position" -> {
                while (consumer.position(place) < Long.parseLong(words[1])) {
                    String unexpected = poll();
                    if (unexpected != null) return unexpected;
                }
                return consumer.position(place);
            }
            default -> throw new IllegalArgumentException(words[0]);
        }
        return "ok";
    }

    public static void main(String[] args) throws Exception {
        address = args[0];
        topic = args[1];
        input = new TopicPartition(topic + "-in", 0);
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            try {
                System.out.println(run(lines.nextLine().split(" ")));
            } catch (ExecutionException error) {
                System.out.println("error " + error.getCause().getClass().getSimpleName());
            } catch (KafkaException error) {
                System.out.println("error " + error.getClass().getSimpleName());
            }
        }
    }
}
