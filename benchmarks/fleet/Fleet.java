import java.io.*;
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/**
 * Plays a few clients of a fleet, each in a thread. The class Job in woodpecker/bench/fleet/plan.py
 * has the arguments and the commands.
 */
public class Fleet {
    static final int STAMP_BYTES = 16, TEXT_STARTS = 4096;
    static final Map<String, String> job = new HashMap<>();
    static final Map<String, Object> common = new HashMap<>();
    static byte[] text;
    static volatile boolean stopped;

    // The lock guards everything below it.
    static final Object lock = new Object();
    static final List<StringBuilder> digits = new ArrayList<>();
    static final List<Long> latencies = new ArrayList<>();
    static final Map<List<Integer>, Long> unread = new HashMap<>(); // the first such offset, by group and partition
    static long[] read;
    static long acked, failed, waiting, joined, lost;
    static String error = "";

    interface Work {
        void run() throws Exception;
    }

    static double number(String name) {
        return Double.parseDouble(job.get(name));
    }

    static void start(Work work) {
        new Thread(() -> {
            try {
                work.run();
            } catch (Exception failure) {
                failure.printStackTrace();
                Runtime.getRuntime().halt(1);
            }
        }).start();
    }

    /** Runs one producer, and starts its successor. */
    static void produce(double begin) throws Exception {
        var settings = new HashMap<>(common);
        settings.put("linger.ms", 5);
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        var own = new StringBuilder();
        var random = ThreadLocalRandom.current();
        int number, size = (int) number("size_bytes");
        synchronized (lock) {
            number = (int) number("first") + digits.size();
            digits.add(own);
        }
        boolean oneShot = Boolean.parseBoolean(job.get("one_shot"));
        double due = begin, life = 1000 * number("life_s") * random.nextDouble(0.9, 1.1);
        for (int next = 0; !stopped && (life == 0 || due < begin + life) && !(oneShot && next > 0); next++) {
            int sequence = next;
            due += 1000 * random.nextExponential() * number("producers") / number("rate");
            Thread.sleep(Math.max(0, (long) due - System.currentTimeMillis()));
            synchronized (lock) {
                own.append('0');
                waiting++;
            }
            byte[] value = ByteBuffer.allocate(size).putInt(number).putInt(sequence).putLong((long) due)
                .put(text, (number + sequence) % TEXT_STARTS, size - STAMP_BYTES).array();
            producer.send(new ProducerRecord<>("busy", Arrays.copyOf(value, 8), value), (written, failure) -> {
                synchronized (lock) {
                    waiting--;
                    if (failure == null) {
                        acked++;
                        own.setCharAt(sequence, '1');
                    } else {
                        failed++;
                        error = failure.getClass().getSimpleName();
                    }
                }
            });
        }
        if (oneShot) producer.flush();
        double end = due;
        if (!stopped) start(() -> produce(end));
        producer.close();
    }

    static void consume(String group, String topic, int index) {
        var settings = new HashMap<>(common);
        settings.putAll(Map.of("group.id", group, "auto.offset.reset", "earliest"));
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            boolean isJoined;

            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                synchronized (lock) {
                    if (!isJoined) joined++;
                    isJoined = true;
                }
            }

            public void onPartitionsLost(Collection<TopicPartition> partitions) {
                synchronized (lock) {
                    if (isJoined) {
                        joined--;
                        lost++;
                    }
                    isJoined = false;
                }
            }
        });
        for (long stride = (long) number("stride"); ; ) {
            var records = consumer.poll(Duration.ofSeconds(1));
            long now = System.currentTimeMillis();
            synchronized (lock) {
                for (var record : records) {
                    read[index]++;
                    // What a group reads again after a rebalance was not late.
                    var place = List.of(index, record.partition());
                    if (record.offset() < unread.getOrDefault(place, 0L)) continue;
                    unread.put(place, record.offset() + 1);
                    if (read[index] % stride == 0) latencies.add(now - ByteBuffer.wrap(record.value()).getLong(8));
                }
            }
        }
    }

    static void report() {
        System.out.println("{\"acked\":" + acked + ",\"failed\":" + failed + ",\"read\":" + Arrays.toString(read)
            + ",\"latencies_ms\":" + latencies + ",\"joined\":" + joined + ",\"lost\":" + lost
            + ",\"error\":\"" + error + "\"}");
        latencies.clear();
    }

    static void stop() throws Exception {
        stopped = true;
        double until = System.currentTimeMillis() + 1000 * number("flush_s");
        synchronized (lock) {
            while (waiting > 0 && System.currentTimeMillis() < until) lock.wait(10);
            report();
            for (int index = 0; index < digits.size(); index++) {
                System.out.println(((int) number("first") + index) + " " + digits.get(index));
            }
            Runtime.getRuntime().halt(0);
        }
    }

    public static void main(String[] args) throws Exception {
        for (String argument : args) {
            String[] pair = argument.substring(2).split("=", 2);
            job.put(pair[0], pair[1]);
        }
        text = Files.readAllBytes(Path.of(job.get("text")));
        common.put("bootstrap.servers", job.get("brokers"));
        if (!job.get("ca").isEmpty()) {
            String[] login = job.get("login").split(":", 2);
            common.putAll(Map.of(
                "security.protocol", "SASL_SSL", "ssl.truststore.type", "PEM",
                "ssl.truststore.location", job.get("ca"), "sasl.mechanism", "PLAIN",
                "sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required username=\""
                    + login[0] + "\" password=\"" + login[1] + "\";"));
        }
        String[] groups = job.get("groups").split(",");
        read = new long[groups.length];
        for (int n = 0; n < groups.length * number("members"); n++) {
            int index = n % groups.length;
            start(() -> consume(groups[index], "busy", index));
        }
        for (int n = 0; n < number("idle"); n++) {
            String group = "idle-" + job.get("first") + "-" + n / 4;
            start(() -> consume(group, "empty", -1));
        }
        var commands = new BufferedReader(new InputStreamReader(System.in));
        for (String command; (command = commands.readLine()) != null; ) {
            if (command.equals("start")) {
                for (int n = 0; n < number("producers"); n++) start(() -> produce(System.currentTimeMillis()));
            } else if (command.equals("report")) {
                synchronized (lock) {
                    report();
                }
            } else {
                stop();
            }
        }
        Runtime.getRuntime().halt(0);
    }
}
