package pcbench;

import io.confluent.parallelconsumer.ParallelConsumerOptions;
import io.confluent.parallelconsumer.ParallelConsumerOptions.ProcessingOrder;
import io.confluent.parallelconsumer.ParallelStreamProcessor;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URL;
import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.Consumer;

/** One member of deploy.py: posts each record in key order, and on SIGTERM waits for the running requests. */
final class Deployed {
    static void run(Args a, Consumer<String, byte[]> consumer) throws IOException, InterruptedException {
        Duration drain = Duration.ofSeconds(a.num("drain-s", 0));
        var options = ParallelConsumerOptions.<String, byte[]>builder()
                .consumer(consumer)
                .ordering(ProcessingOrder.KEY)
                .maxConcurrency(64)
                .commitInterval(Duration.ofMillis(250))
                .shutdownTimeout(drain)
                .drainTimeout(drain);
        ParallelStreamProcessor<String, byte[]> pc = ParallelStreamProcessor.createEosStreamProcessor(options.build());
        Runtime.getRuntime().addShutdownHook(new Thread(pc::closeDontDrainFirst));
        pc.subscribe(List.of(a.need("topic")));
        URL url = new URL(a.need("url"));
        pc.poll(ctx -> post(url, ctx.value()));
        Thread.currentThread().join();
    }

    private static void post(URL url, byte[] body) {
        try {
            var request = (HttpURLConnection) url.openConnection(Proxy.NO_PROXY);
            request.setDoOutput(true);
            request.getOutputStream().write(body);
            request.getInputStream().close();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
