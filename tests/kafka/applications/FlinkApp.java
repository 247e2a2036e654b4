// A Flink job counts messages by key and writes to an exactly-once sink: java FlinkApp ADDRESS

import java.io.IOException;
import java.nio.file.*;
import java.util.Comparator;
import java.util.Optional;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichFlatMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.*;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.*;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.producer.ProducerRecord;

public class FlinkApp {
    static final int KEYS = 10;

    static String keyOf(String value) {
        return "key" + Integer.parseInt(value.split(" ")[0]) % KEYS;
    }

    public static class Counter extends RichFlatMapFunction<String, String> {
        @Override
        public void flatMap(String number, Collector<String> output) throws IOException {
            ValueState<Long> count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Long.class));
            count.update(count.value() == null ? 1 : count.value() + 1);
            output.collect(number + " " + count.value());
            Hold.after(number);
        }
    }

    /** The checkpoint from which an operator, or a cluster with high availability, would resume. */
    static Optional<Path> newestCheckpoint(Path directory) throws IOException {
        try (var files = Files.walk(Files.createDirectories(directory))) {
            return files.filter(file -> file.endsWith("_metadata")).map(Path::getParent)
                .max(Comparator.comparing(one -> Long.parseLong(one.getFileName().toString().replace("chk-", ""))));
        }
    }

    public static void main(String[] args) throws Exception {
        Path checkpoints = Path.of("checkpoints").toAbsolutePath();
        Configuration settings = new Configuration();
        settings.setString("parallelism.default", "2");
        settings.setString("rest.bind-address", "127.0.0.1");
        settings.setString("execution.checkpointing.interval", "1s");
        settings.setString("execution.checkpointing.dir", checkpoints.toUri().toString());
        settings.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        newestCheckpoint(checkpoints)
            .ifPresent(one -> settings.setString("execution.state-recovery.path", one.toUri().toString()));

        KafkaSource<String> source = KafkaSource.<String>builder()
            .setBootstrapServers(args[0]).setTopics("input").setGroupId("counter")
            .setValueOnlyDeserializer(new SimpleStringSchema()).build();
        KafkaRecordSerializationSchema<String> records =
            (value, context, time) -> new ProducerRecord<>("output", keyOf(value).getBytes(), value.getBytes());
        KafkaSink<String> sink = KafkaSink.<String>builder()
            .setBootstrapServers(args[0]).setRecordSerializer(records)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE).setTransactionalIdPrefix("counter").build();

        StreamExecutionEnvironment job = StreamExecutionEnvironment.getExecutionEnvironment(settings);
        job.fromSource(source, WatermarkStrategy.noWatermarks(), "input")
            .keyBy(FlinkApp::keyOf).flatMap(new Counter()).sinkTo(sink);
        job.execute();
    }
}
