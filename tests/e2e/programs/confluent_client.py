"""confluent-kafka with its defaults, for test_clients.py: confluent_client.py BROKERS produce|consume TOPIC

Both run until SIGTERM, and print the payloads. The consumer's group has the topic's name.
"""

import importlib
import itertools
import signal
import sys
import threading


def main() -> None:
    brokers, role, topic = sys.argv[1:]
    # It is not installed where mypy runs.
    kafka = importlib.import_module("confluent_kafka")
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    if role == "produce":
        producer = kafka.Producer({"bootstrap.servers": brokers})
        for number in itertools.takewhile(lambda _: not stopped.is_set(), itertools.count()):
            producer.produce(topic, key=f"order-{number % 30}", value=f"{number}\n")
            print(number, flush=True)
            producer.flush()
            producer.poll(0.02)
        return
    consumer = kafka.Consumer({"bootstrap.servers": brokers, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    with open("handled", "ab", buffering=0) as handled:
        while not stopped.is_set():
            if (message := consumer.poll(0.1)) is not None and not message.error():
                handled.write(message.value())
                print(int(message.value()), flush=True)
    consumer.close()


if __name__ == "__main__":
    main()
