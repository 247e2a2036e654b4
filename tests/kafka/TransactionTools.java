// Kafka's kafka-transactions tool on real transactions: java -cp 'jars/*' TransactionTools.java ADDRESS TOPIC

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.tools.TransactionsCommand;

public class TransactionTools {
    static String address, topic;

    /** Prints these columns of the rows that contain `wanted`. The others hold ids and times. */
    static void run(String command, String wanted, int... columns) throws Exception {
        PrintStream out = System.out;
        ByteArrayOutputStream said = new ByteArrayOutputStream();
        System.setOut(new PrintStream(said, true));
        try {
            TransactionsCommand.main(("--bootstrap-server " + address + " " + command).split(" "));
        } finally {
            System.setOut(out);
        }
        out.println("$ " + command);
        said.toString().lines().skip(1).filter(line -> line.contains(wanted)).forEach(line -> {
            String[] cells = line.split("\t");
            for (int column : columns) out.print(cells[column].strip() + ";");
            out.println();
        });
    }

    static void write(KafkaProducer<String, String> producer) throws Exception {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, 0, "key", "value")).get();
    }

    static KafkaProducer<String, String> producer() {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "transactional.id", topic);
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        return producer;
    }

    public static void main(String[] args) throws Exception {
        address = args[0];
        topic = args[1];
        Exit.setExitProcedure((code, message) -> {
            if (code != 0) Runtime.getRuntime().halt(code);
        });
        try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", address))) {
            admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all().get();
        }
        String partition = " --topic " + topic + " --partition 0";
        try (var producer = producer()) {
            write(producer);
            run("list", topic, 0, 3);
            run("describe --transactional-id " + topic, "", 1, 4, 5, 8);
            run("describe-producers" + partition, "", 3, 5);
            run("find-hanging --max-transaction-timeout 0" + partition, "", 0);
            run("forceTerminateTransaction --transactionalId " + topic, "");
            try {
                producer.commitTransaction();
            } catch (KafkaException error) {
                System.out.println("the commit fails");
            }
        }
        try (var producer = producer()) {
            write(producer);
            run("abort --start-offset 2" + partition, "");
            run("describe-producers" + partition, "", 5);
        }
    }
}
