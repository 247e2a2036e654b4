import java.util.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The producer of settings_table.py for Java: Load ADDRESS TOPIC SECONDS RATE [NAME=VALUE...] */
public class Load {
    static final long SECOND = 1_000_000_000L;

    public static void main(String[] args) throws Exception {
        long seconds = Long.parseLong(args[2]), rate = Long.parseLong(args[3]);
        Properties settings = new Properties();
        settings.put("bootstrap.servers", args[0]);
        for (String setting : Arrays.copyOfRange(args, 4, args.length)) {
            settings.put(setting.split("=")[0], setting.split("=")[1]);
        }
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        byte[] value = new byte[1000];
        producer.send(new ProducerRecord<>(args[1], value)).get();

        List<Long> waits = Collections.synchronizedList(new ArrayList<>());
        long begin = System.nanoTime(), from = begin + SECOND, until = from + seconds * SECOND;
        // A send blocks while the buffer is full, which can last longer than the run.
        Thread sender = new Thread(() -> {
            for (long n = 0; ; n++) {
                byte[] key = rate == 0 ? null : Long.toString(n).getBytes();
                while (rate > 0 && System.nanoTime() < begin + n * SECOND / rate) {
                    java.util.concurrent.locks.LockSupport.parkNanos(500_000);
                }
                long sent = System.nanoTime();
                producer.send(new ProducerRecord<>(args[1], key, value), (written, error) -> {
                    long now = System.nanoTime();
                    if (error != null) {
                        error.printStackTrace();
                        Runtime.getRuntime().halt(1);
                    }
                    if (from < now && now < until) waits.add(now - sent);
                });
            }
        });
        sender.start();
        Thread.sleep((1 + seconds) * 1000);
        synchronized (waits) {
            Collections.sort(waits);
            System.out.println(waits.size() + " " + (double) waits.get(waits.size() / 2) / SECOND);
        }
        Runtime.getRuntime().halt(0);
    }
}
