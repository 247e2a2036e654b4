// A distributed Connect worker copies the lines of input.txt with exactly-once: java ConnectApp ADDRESS

import java.net.URI;
import java.net.http.*;
import java.util.*;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.cli.ConnectDistributed;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.transforms.Transformation;

public class ConnectApp {
    static final String CONNECTOR = """
        {"connector.class": "org.apache.kafka.connect.file.FileStreamSourceConnector",
         "file": "input.txt", "topic": "output", "exactly.once.support": "required",
         "transforms": "split", "transforms.split.type": "ConnectApp$Split"}""";

    /** Turns the line "KEY NUMBER" into a key and a value. */
    public static class Split implements Transformation<SourceRecord> {
        public SourceRecord apply(SourceRecord record) {
            String[] words = record.value().toString().split(" ");
            // The previous line has been sent by now, in the same transaction.
            Hold.after(Integer.parseInt(words[1]) - 1);
            return record.newRecord(
                record.topic(), null, Schema.STRING_SCHEMA, words[0], Schema.STRING_SCHEMA, words[1], null);
        }

        public ConfigDef config() {
            return new ConfigDef();
        }

        public void configure(Map<String, ?> settings) {}

        public void close() {}
    }

    public static void main(String[] args) throws Exception {
        Map<String, String> settings = new HashMap<>();
        settings.put("bootstrap.servers", args[0]);
        settings.put("group.id", "connect");
        settings.put("exactly.once.source.support", "enabled");
        settings.put("listeners", "http://127.0.0.1:0");
        settings.put("plugin.discovery", "service_load");
        for (String part : List.of("key", "value"))
            settings.put(part + ".converter", "org.apache.kafka.connect.storage.StringConverter");
        for (String kind : List.of("config", "offset", "status")) {
            settings.put(kind + ".storage.topic", "connect-" + kind);
            settings.put(kind + ".storage.replication.factor", "1");
        }
        URI server = new ConnectDistributed().startConnect(settings).rest().serverUrl();

        HttpClient client = HttpClient.newHttpClient();
        HttpRequest create = HttpRequest.newBuilder(server.resolve("/connectors/lines/config"))
            .header("Content-Type", "application/json").PUT(HttpRequest.BodyPublishers.ofString(CONNECTOR)).build();
        while (client.send(create, HttpResponse.BodyHandlers.discarding()).statusCode() >= 300) Thread.sleep(500);
    }
}
