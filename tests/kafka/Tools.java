// Kafka's own command-line tools, one after the other, as a shell would call them: java -cp 'jars/*' Tools.java ADDRESS TOPIC

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import org.apache.kafka.common.utils.internals.Exit;

public class Tools {
    static final String TOOLS = "org.apache.kafka.tools.";
    static String address;

    static class Ended extends RuntimeException {}

    /** Run one of them; ``input`` is what is typed. Its lines are sorted: those of partitions come in any order. */
    static void run(String input, String tool, String... words) throws Exception {
        String[] all = new String[words.length + 2];
        all[0] = "--bootstrap-server";
        all[1] = address;
        System.arraycopy(words, 0, all, 2, words.length);
        PrintStream out = System.out;
        ByteArrayOutputStream said = new ByteArrayOutputStream();
        System.setIn(new ByteArrayInputStream(input.getBytes()));
        System.setOut(new PrintStream(said, true));
        try {
            Class.forName(TOOLS + tool)
                .getMethod("main", String[].class).invoke(null, (Object) all);
        } catch (InvocationTargetException error) {
            if (!(error.getCause() instanceof Ended)) throw error;
        } finally {
            System.setOut(out);
        }
        System.out.println("$ " + tool + " " + String.join(" ", words));
        said.toString().lines().sorted().forEach(System.out::println);
    }

    public static void main(String[] args) throws Exception {
        address = args[0];
        String topic = args[1], group = topic + "-group";
        Exit.setExitProcedure((code, message) -> {
            throw new Ended();
        });
        run("", "TopicCommand", "--create", "--topic", topic, "--partitions", "3", "--replication-factor", "1");
        run("", "TopicCommand", "--create", "--topic", topic, "--partitions", "3");
        run("", "TopicCommand", "--alter", "--topic", topic, "--partitions", "4");
        run("", "TopicCommand", "--describe", "--topic", topic);
        StringBuilder lines = new StringBuilder();
        for (int number = 0; number < 40; number++) lines.append("key" + number % 8 + ":value" + number + "\n");
        run(lines.toString(), "ConsoleProducer", "--topic", topic, "--property", "parse.key=true", "--property",
            "key.separator=:");
        run("", "consumer.ConsoleConsumer", "--topic", topic, "--from-beginning", "--max-messages", "40", "--group", group,
            "--property", "print.key=true", "--property", "print.partition=true", "--property", "print.offset=true");
        run("", "GetOffsetShell", "--topic", topic);
        run("", "consumer.group.ConsumerGroupCommand", "--describe", "--group", group);
        run("", "consumer.group.ConsumerGroupCommand", "--reset-offsets", "--to-earliest", "--execute", "--topic", topic,
            "--group", group);
        run("", "consumer.group.ConsumerGroupCommand", "--describe", "--group", group, "--state");
        run("", "consumer.group.ConsumerGroupCommand", "--delete", "--group", group);
        run("", "ConfigCommand", "--alter", "--entity-type", "topics", "--entity-name", topic, "--add-config",
            "retention.ms=3600000");
        run("", "ConfigCommand", "--describe", "--entity-type", "topics", "--entity-name", topic);
        run("", "TopicCommand", "--delete", "--topic", topic);
        run("", "TopicCommand", "--describe", "--topic", topic);
    }
}
