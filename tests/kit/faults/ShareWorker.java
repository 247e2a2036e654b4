// A worker of the run `queues` that uses Kafka's share consumer: ShareWorker BROKERS HISTORY KEY.
// It treats jobs and writes the history as `work` in rig/native_clients.py does.

import java.io.FileOutputStream;
import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.UUID;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public class ShareWorker {
    static final String NAME = "java-" + UUID.randomUUID();
    static FileOutputStream history;

    static void note(String format, Object... values) throws IOException {
        history.write(("\t[" + String.format(format, values).replace('\'', '"') + "]\n").getBytes());
    }

    static Properties settings(String brokers, String key) {
        String[] login = key.split(":", 2);
        Properties settings = new Properties();
        settings.put("bootstrap.servers", brokers);
        settings.put("group.id", "jobs.workers");
        settings.put("share.acknowledgement.mode", "explicit");
        settings.put("max.poll.records", "5");
        settings.put("security.protocol", "SASL_PLAINTEXT");
        settings.put("sasl.mechanism", "SCRAM-SHA-512");
        settings.put("sasl.jaas.config", "org.apache.kafka.common.security.scram.ScramLoginModule required "
            + "username=\"" + login[0] + "\" password=\"" + login[1] + "\";");
        return settings;
    }

    // A slow job is done at once, because clients before 4.2 cannot renew a lock.
    static AcknowledgeType run(String kind, int deliveries) throws Exception {
        Thread.sleep(5);
        if (kind.equals("deadly")) {
            // This is the status of a process that was killed, and the run restarts such a worker.
            Runtime.getRuntime().halt(137);
        }
        if (kind.equals("rejected")) {
            return AcknowledgeType.REJECT;
        }
        boolean fails = kind.equals("failing") || (kind.equals("flaky") && deliveries == 1);
        return fails ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT;
    }

    public static void main(String[] words) throws Exception {
        history = new FileOutputStream(words[1], true);
        note("'opened', '%s'", NAME);
        var text = new StringDeserializer();
        var consumer = new KafkaShareConsumer<String, String>(settings(words[0], words[2]), text, text);
        consumer.subscribe(List.of("jobs"));
        while (true) {
            Map<Integer, String> doneByPartition = new HashMap<>();
            for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofSeconds(1))) {
                String[] job = record.value().split(" ");
                note("'got', 'jobs', 'jobs.workers', '%s', %s, %s, '%s'",
                    NAME, record.partition(), record.offset(), job[0]);
                note("'progress', 'queue', 'jobs.workers jobs %s', %s, %s",
                    record.partition(), job[2], System.nanoTime() / 1e9);
                AcknowledgeType outcome = run(job[1], record.deliveryCount().orElseThrow());
                if (outcome == AcknowledgeType.ACCEPT) {
                    note("'done', '%s'", job[0]);
                    doneByPartition.merge(record.partition(), job[0], (a, b) -> a + "', '" + b);
                }
                consumer.acknowledge(record, outcome);
            }
            for (var result : consumer.commitSync().entrySet()) {
                String done = doneByPartition.get(result.getKey().partition());
                if (done != null && result.getValue().isEmpty()) {
                    note("'confirmed', 'jobs', 'jobs.workers', '%s'", done);
                }
            }
        }
    }
}
