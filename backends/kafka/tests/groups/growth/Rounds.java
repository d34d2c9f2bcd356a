import java.util.ArrayList;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Usage: Rounds BROKERS TOPIC KEYS. Sends each line of standard input once for every key, waits for the
 * acknowledgements, and prints the highest partition that it wrote.
 */
public class Rounds {
    public static void main(String[] args) throws Exception {
        // The default of five minutes would only make the test longer.
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "metadata.max.age.ms", "2000");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
                String payload = lines.nextLine();
                var sends = new ArrayList<Future<RecordMetadata>>();
                for (int key = 0; key < Integer.parseInt(args[2]); key++) {
                    sends.add(producer.send(new ProducerRecord<>(args[1], "g" + key, payload)));
                }
                int highest = 0;
                for (var send : sends) {
                    highest = Math.max(highest, send.get().partition());
                }
                System.out.println(highest);
            }
        }
    }
}
