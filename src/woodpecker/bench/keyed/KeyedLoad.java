// The keyed load with Kafka's own client. clients.py describes its input and output.

import java.io.*;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

public class KeyedLoad {
    static final int STAMP_BYTES = 16; // the number of the slice, and when the message was sent
    static final Queue<long[]> received = new ConcurrentLinkedQueue<>();
    static volatile long slice = 0;
    static long key = 0;
    static int readers;

    public static void main(String[] args) throws Exception {
        // The logging library would warn that it has no back end.
        PrintStream errors = System.err;
        System.setErr(new PrintStream(OutputStream.nullOutputStream()));
        org.slf4j.LoggerFactory.getILoggerFactory();
        System.setErr(errors);
        String address = args[0], topic = args[1];
        byte[] padding = new byte[Math.max(STAMP_BYTES, Integer.parseInt(args[2]))];
        new Random().nextBytes(padding);
        long drainNanos = (long) (Double.parseDouble(args[3]) * 1e9);
        readers = Integer.parseInt(args[5]);
        var assigned = new CountDownLatch(readers);
        for (int number = 0; number < readers; number++) {
            String group = topic + "-" + number;
            Thread consuming = new Thread(() -> consume(address, topic, group, assigned));
            consuming.setDaemon(true);
            consuming.start();
        }
        Map<String, Object> settings = Map.of("bootstrap.servers", address);
        List<Producer<String, byte[]>> producers = new ArrayList<>();
        while (producers.size() < Integer.parseInt(args[4])) {
            producers.add(new KafkaProducer<>(settings, new StringSerializer(), new ByteArraySerializer()));
        }
        assigned.await();
        System.out.println("ready");
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            double rate = Double.parseDouble(words[0]);
            System.out.println(produce(producers, topic, padding, rate, Integer.parseInt(words[1]), drainNanos));
        }
    }

    static void consume(String address, String topic, String group, CountDownLatch assigned) {
        Map<String, Object> settings =
            Map.of("bootstrap.servers", address, "group.id", group, "auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic));
        boolean isAssigned = false;
        while (true) {
            for (var message : consumer.poll(Duration.ofMillis(100))) {
                ByteBuffer stamp = ByteBuffer.wrap(message.value());
                long number = stamp.getLong(), sent = stamp.getLong();
                if (number == slice) received.add(new long[] {sent, System.nanoTime() - sent});
            }
            if (!isAssigned && !consumer.assignment().isEmpty()) {
                isAssigned = true;
                assigned.countDown();
            }
        }
    }

    static String produce(
        List<Producer<String, byte[]>> producers, String topic, byte[] padding, double rate, int count,
        long drainNanos
    ) throws Exception {
        slice++;
        received.clear();
        Queue<Double> acknowledged = new ConcurrentLinkedQueue<>();
        long begun = System.nanoTime();
        for (int number = 0; number < count; number++) {
            long due = begun + (long) (number / rate * 1e9);
            while (System.nanoTime() < due) LockSupport.parkNanos(due - System.nanoTime());
            long sent = System.nanoTime();
            byte[] value = ByteBuffer.wrap(padding.clone()).putLong(slice).putLong(sent).array();
            var producer = producers.get(number % producers.size());
            producer.send(new ProducerRecord<>(topic, Long.toString(++key), value), (metadata, error) -> {
                if (error == null) acknowledged.add((System.nanoTime() - sent) / 1e9);
            });
        }
        long until = System.nanoTime() + drainNanos;
        while (Math.min(received.size() / readers, acknowledged.size()) < count && System.nanoTime() < until) Thread.sleep(10);
        var latencies = received.stream().sorted(Comparator.comparingLong(one -> one[0])).map(one -> one[1] / 1e9);
        return "{\"received\": " + latencies.toList() + ", \"acknowledged\": " + acknowledged + "}";
    }
}
