import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.*;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Copies `input` to `output` exactly once. Arguments: the brokers, where checkpoints go, and any to start from. */
public class FlinkCopy {
    public static void main(String[] arguments) throws Exception {
        var settings = Configuration.fromMap(Map.of(
            "execution.checkpointing.dir", arguments[1],
            "execution.checkpointing.interval", "500 ms",
            "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION",
            "jobmanager.bind-host", "127.0.0.1",
            "taskmanager.bind-host", "127.0.0.1",
            "rest.bind-address", "127.0.0.1"));
        if (arguments.length > 2) settings.setString("execution.state-recovery.path", arguments[2]);
        var text = new SimpleStringSchema();
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(arguments[0]).setTopics("input").setGroupId("copy").setValueOnlyDeserializer(text);
        var records = KafkaRecordSerializationSchema.<String>builder()
            .setTopic("output").setKeySerializationSchema(text).setValueSerializationSchema(text);
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(arguments[0]).setRecordSerializer(records.build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE).setTransactionalIdPrefix("copy");
        var job = StreamExecutionEnvironment.createLocalEnvironment(2, settings);
        job.fromSource(source.build(), WatermarkStrategy.noWatermarks(), "input").sinkTo(sink.build());
        job.execute();
    }
}
