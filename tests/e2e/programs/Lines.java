import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer with default settings: Lines.java BROKERS TOPIC
 *
 * <p>Sends each line of standard input as KEY, a tab and PAYLOAD. At an empty line it flushes, and prints an empty line.
 */
class Lines {
    public static void main(String[] args) {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0]);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
                var fields = lines.nextLine().split("\t", 2);
                if (fields.length == 2) {
                    producer.send(new ProducerRecord<>(args[1], fields[0], fields[1]));
                } else {
                    producer.flush();
                    System.out.println();
                }
            }
        }
    }
}
