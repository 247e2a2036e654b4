// Kafka's command-line tools for share groups. Compile it with Tools.java: java ShareTools ADDRESS TOPIC

import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.utils.internals.Exit;

public class ShareTools extends Tools {
    static final String GROUPS = "consumer.group.ShareGroupCommand";

    public static void main(String[] args) throws Exception {
        address = args[0];
        String topic = args[1], group = topic + "-group";
        Exit.setExitProcedure((code, message) -> {
            throw new Ended();
        });
        run("", "TopicCommand", "--create", "--topic", topic);
        run("a\nb\nc\n", "ConsoleProducer", "--topic", topic);
        run("", "ConfigCommand", "--alter", "--entity-type", "groups", "--entity-name", group, "--add-config",
            "share.auto.offset.reset=by_duration:PT1H");
        run("", "ConfigCommand", "--describe", "--entity-type", "groups", "--entity-name", group);
        run("", "consumer.ConsoleShareConsumer", "--topic", topic, "--group", group, "--max-messages", "3", "--property",
            "print.delivery=true");
        run("", GROUPS, "--list", "--state");
        run("", "GroupsCommand", "--list", "--share");
        run("", GROUPS, "--describe", "--group", group);
        run("", GROUPS, "--describe", "--group", group, "--state");
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", address))) {
            admin.alterShareGroupOffsets(group, Map.of(new TopicPartition(topic, 0), 1L)).all().get();
        }
        run("", "consumer.ConsoleShareConsumer", "--topic", topic, "--group", group, "--max-messages", "2", "--reject");
        run("", GROUPS, "--delete-offsets", "--topic", topic, "--group", group);
        run("", GROUPS, "--delete", "--group", group);
        run("", GROUPS, "--list");
    }
}
