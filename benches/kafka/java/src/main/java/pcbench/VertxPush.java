package pcbench;

import io.confluent.parallelconsumer.ParallelConsumerOptions;
import io.confluent.parallelconsumer.ParallelConsumerOptions.ProcessingOrder;
import io.confluent.parallelconsumer.vertx.VertxParallelStreamProcessor;
import io.vertx.core.buffer.Buffer;
import java.net.URI;
import java.util.List;
import org.apache.kafka.clients.consumer.Consumer;

/** Posts each record in key order with Parallel Consumer's Vert.x module, until push.py ends the process. */
final class VertxPush {
    static void run(Args a, Consumer<String, byte[]> consumer) throws InterruptedException {
        var options = ParallelConsumerOptions.<String, byte[]>builder()
                .consumer(consumer)
                .ordering(ProcessingOrder.KEY)
                .maxConcurrency((int) a.num("concurrency", 64));
        VertxParallelStreamProcessor<String, byte[]> pc = VertxParallelStreamProcessor.createEosStreamProcessor(options.build());
        pc.subscribe(List.of(a.need("topic")));
        URI url = URI.create(a.need("url"));
        pc.vertxHttpWebClient(
                (client, ctx) -> client.post(url.getPort(), url.getHost(), url.getPath()).sendBuffer(Buffer.buffer(ctx.value())),
                sent -> {});
        Thread.currentThread().join();
    }
}
