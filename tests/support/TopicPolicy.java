import java.util.Map;
import java.util.Set;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.AlterConfigPolicy;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/**
 * Limits from Confluent Cloud's "Configuration Reference for Topics", and a company's rule for names. Like that
 * service, it names only its first objection. Its demand for three copies is left out, because there is one broker.
 */
public class TopicPolicy implements CreateTopicPolicy, AlterConfigPolicy {
    private static final Set<String> EDITABLE = Set.of(
        "cleanup.policy", "delete.retention.ms", "max.compaction.lag.ms", "max.message.bytes",
        "message.timestamp.after.max.ms", "message.timestamp.before.max.ms", "message.timestamp.type",
        "min.compaction.lag.ms", "min.insync.replicas", "retention.bytes", "retention.ms", "segment.bytes",
        "segment.ms");
    private static final Map<String, Long> LEAST = Map.of("segment.bytes", 52428800L, "segment.ms", 14400000L);
    private static final Map<String, Long> MOST =
        Map.of("segment.bytes", 1073741824L, "max.message.bytes", 8388608L, "min.insync.replicas", 2L);
    private String prefix;

    public void configure(Map<String, ?> settings) {
        prefix = (String) settings.get("topic.policy.prefix");
    }

    public void validate(CreateTopicPolicy.RequestMetadata request) {
        require(request.topic().startsWith(prefix), "Topic names must begin with " + prefix);
        validate(request.configs());
    }

    public void validate(AlterConfigPolicy.RequestMetadata request) {
        validate(request.configs());
    }

    private static void validate(Map<String, String> configs) {
        configs.forEach((name, value) -> {
            require(EDITABLE.contains(name), name + " cannot be changed");
            if (LEAST.containsKey(name))
                require(Long.parseLong(value) >= LEAST.get(name), name + " must be at least " + LEAST.get(name));
            if (MOST.containsKey(name))
                require(Long.parseLong(value) <= MOST.get(name), name + " must be at most " + MOST.get(name));
        });
    }

    private static void require(boolean holds, String objection) {
        if (!holds) throw new PolicyViolationException(objection);
    }

    public void close() {}
}
