// A transactional Spring Boot listener copies messages: java SpringApp ADDRESS

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;

@EnableAutoConfiguration
public class SpringApp {
    private final KafkaTemplate<String, String> template;

    SpringApp(KafkaTemplate<String, String> template) {
        this.template = template;
    }

    @KafkaListener(id = "copier", topics = "input")
    void copy(ConsumerRecord<String, String> record) {
        template.send("output", record.key(), record.value());
        Hold.after(record.value());
    }

    public static void main(String[] args) {
        SpringApplication.run(
            SpringApp.class,
            "--spring.kafka.bootstrap-servers=" + args[0],
            "--spring.kafka.producer.transaction-id-prefix=copier-",
            "--spring.kafka.consumer.isolation-level=read_committed",
            "--spring.kafka.consumer.auto-offset-reset=earliest",
            "--spring.kafka.consumer.properties.session.timeout.ms=6000");
    }
}
