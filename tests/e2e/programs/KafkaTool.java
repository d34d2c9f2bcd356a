import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.ElectionNotNeededException;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Kafka's own clients, for the checks: KafkaTool.java BROKERS COMMAND
 *
 * <pre>
 * create PARTITIONS TOPIC...    topics with one replica
 * place NODE,NODE TOPIC...      topics with one partition, on these nodes
 * delete TOPIC
 * elect TOPIC...                unclean leader elections in partition 0
 * commit GROUP TOPIC OFFSET...  the offsets of the first partitions
 * consume GROUP TOPIC           prints the payloads up to the end, and commits
 * </pre>
 */
class KafkaTool {
    public static void main(String[] args) throws Exception {
        var rest = List.of(args).subList(3, args.length);
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", args[0]))) {
            switch (args[1]) {
                case "create" -> {
                    var topics = rest.stream().map(it -> new NewTopic(it, Integer.parseInt(args[2]), (short) 1));
                    admin.createTopics(topics.map(KafkaTool::withRetention).toList()).all().get();
                }
                case "place" -> {
                    var nodes = Arrays.stream(args[2].split(",")).map(Integer::valueOf).toList();
                    var topics = rest.stream().map(it -> new NewTopic(it, Map.of(0, nodes)));
                    admin.createTopics(topics.map(KafkaTool::withRetention).toList()).all().get();
                }
                case "delete" -> admin.deleteTopics(List.of(args[2])).all().get();
                case "elect" -> {
                    for (var topic : List.of(args).subList(2, args.length)) elect(admin, topic);
                }
                case "commit" -> {
                    var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
                    for (int n = 4; n < args.length; n++) {
                        offsets.put(new TopicPartition(args[3], n - 4), new OffsetAndMetadata(Long.parseLong(args[n])));
                    }
                    admin.alterConsumerGroupOffsets(args[2], offsets).all().get();
                }
                case "consume" -> consume(args[0], args[2], args[3]);
                default -> throw new IllegalArgumentException(args[1]);
            }
        }
    }

    /** Repeats the request until a replica is available. */
    static void elect(Admin admin, String topic) throws InterruptedException {
        while (true) {
            try {
                admin.electLeaders(ElectionType.UNCLEAN, Set.of(new TopicPartition(topic, 0))).all().get();
                return;
            } catch (ExecutionException error) {
                if (error.getCause() instanceof ElectionNotNeededException) return;
                Thread.sleep(500);
            }
        }
    }

    static void consume(String brokers, String group, String topic) {
        var settings = Map.<String, Object>of("bootstrap.servers", brokers, "group.id", group);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            do {
                consumer.poll(Duration.ofMillis(200)).forEach(it -> System.out.println(it.value()));
            } while (consumer.assignment().isEmpty()
                    || consumer.assignment().stream().anyMatch(it -> consumer.currentLag(it).orElse(1) > 0));
            consumer.commitSync();
        }
    }

    /** A consumer refuses a park topic with the default retention. */
    static NewTopic withRetention(NewTopic topic) {
        return topic.name().endsWith("-parked") ? topic.configs(Map.of("retention.ms", "-1")) : topic;
    }
}
