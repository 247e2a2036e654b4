// Produces numbers and reads them in a group, logged in with tokens: WithOauth ADDRESS TOPIC TOKEN_URL SECRET
// It prints each number that it reads, and produces until its standard input has a line.

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

public class WithOauth {
    public static void main(String[] args) throws Exception {
        System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", args[2]);
        String module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
        var options = new HashMap<String, Object>(Map.of(
            "bootstrap.servers", args[0],
            "security.protocol", "SASL_PLAINTEXT",
            "sasl.mechanism", "OAUTHBEARER",
            "sasl.oauthbearer.token.endpoint.url", args[2],
            "sasl.login.callback.handler.class", module.replace("Module", "CallbackHandler"),
            "sasl.jaas.config", module + " required clientId=\"shop\" clientSecret=\"" + args[3]
                + "\" extension_traceId=\"7\";",
            // The defaults suit tokens that last for minutes.
            "sasl.login.refresh.min.period.seconds", "1",
            "sasl.login.refresh.buffer.seconds", "0",
            "sasl.login.refresh.window.factor", "0.5"));
        var producer = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer());
        options.putAll(Map.of("group.id", args[1], "auto.offset.reset", "earliest"));
        var consumer = new KafkaConsumer<>(options, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(args[1]));
        int sent = 0, read = 0;
        while (System.in.available() == 0 || read < sent) {
            if (System.in.available() == 0)
                producer.send(new ProducerRecord<>(args[1], "" + sent++)).get();
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                System.out.println(record.value());
                read++;
            }
            Thread.sleep(20);
        }
        consumer.commitSync();
        double renewals = 0;
        for (var metric : producer.metrics().entrySet())
            if (metric.getKey().name().equals("successful-reauthentication-total"))
                renewals += (Double) metric.getValue().metricValue();
        System.out.println("sent " + sent + " renewals " + (int) renewals);
        System.exit(0);
    }
}
