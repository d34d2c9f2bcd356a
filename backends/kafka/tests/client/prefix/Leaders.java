import java.io.*;
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.*;

/** Leaders.java BROKERS TOPIC: for each line of input, gives every partition another leader, and prints a line. */
class Leaders {
    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", args[0]))) {
            while (input.readLine() != null) {
                var wanted = new HashMap<TopicPartition, List<Integer>>();
                for (var partition : inSync(admin, args[1])) {
                    var replicas = new ArrayList<>(partition.replicas().stream().map(Node::id).toList());
                    Collections.rotate(replicas, -1 - replicas.indexOf(partition.leader().id()));
                    wanted.put(new TopicPartition(args[1], partition.partition()), replicas);
                }
                while (!elect(admin, args[1], wanted)) Thread.sleep(20);
                System.out.println("moved");
            }
        }
    }

    /** Waits until all replicas are in sync. */
    static List<TopicPartitionInfo> inSync(Admin admin, String topic) throws InterruptedException {
        while (true) {
            try {
                var partitions = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions();
                if (partitions.stream().allMatch(it -> it.leader() != null && it.isr().size() == 3)) return partitions;
            } catch (ExecutionException error) {
                System.err.println(error);
            }
            Thread.sleep(100);
        }
    }

    /** Returns whether each partition is led by the first of its wanted replicas. */
    static boolean elect(Admin admin, String topic, Map<TopicPartition, List<Integer>> wanted) throws InterruptedException {
        var orders = new HashMap<TopicPartition, Optional<NewPartitionReassignment>>();
        wanted.forEach((partition, replicas) -> orders.put(partition, Optional.of(new NewPartitionReassignment(replicas))));
        try {
            admin.alterPartitionReassignments(orders).all().get();
            admin.electLeaders(ElectionType.PREFERRED, wanted.keySet()).partitions().get();
        } catch (ExecutionException error) {
            System.err.println(error);
        }
        return inSync(admin, topic).stream()
            .allMatch(it -> it.leader().id() == wanted.get(new TopicPartition(topic, it.partition())).get(0));
    }
}
