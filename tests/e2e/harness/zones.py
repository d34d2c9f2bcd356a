"""Two Kafka brokers in zones that can lose each other."""

import shutil
import subprocess
from pathlib import Path

from .processes import WAIT_S, Process, wait_until
from .proxy import Proxy
from .run import Run
from .servers import ADMIN, Kafka, unique
from .tools import ROOT

MAIN, REMOTE = 1, 2
CLUSTER = "two-zones-of-one-clusA"
START_S = 300
OFFSETS = "__consumer_offsets"
SETTINGS = """
controller.listener.names=CONTROLLER
inter.broker.listener.name=REPLICATION
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT
default.replication.factor=2
offsets.topic.num.partitions=2
offsets.topic.replication.factor=2
transaction.state.log.num.partitions=2
transaction.state.log.replication.factor=2
transaction.state.log.min.isr=1
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
group.initial.rebalance.delay.ms=0
group.consumer.min.session.timeout.ms=1000
group.consumer.min.heartbeat.interval.ms=100
group.consumer.assignment.interval.ms=0
log.cleaner.dedupe.buffer.size=4194304
"""


class Zones(Kafka):
    """The main zone has the controller and one broker, and the remote zone has the other broker.

    While `link` is cut, that broker does not reach the controller, and nobody replicates what it writes.
    """

    def __init__(self, run: Run) -> None:
        libs = Path(subprocess.check_output([ROOT / self.SCRIPT, "libs"], text=True).splitlines()[-1])
        self.ports = {node: run.free_port() for node in (MAIN, REMOTE)}
        replication, controller = {node: run.free_port() for node in self.ports}, run.free_port()
        self.link = Proxy([controller, replication[REMOTE]], is_kafka=False)
        run.stack.callback(self.link.close)
        super().__init__({self.VARIABLE: ",".join(f"127.0.0.1:{port}" for port in self.ports.values())})
        self._brokers: list[Process] = []
        for node, port in self.ports.items():
            data = run.folder / f"node-{node}"
            shutil.copytree(libs.parent / "format", data)
            (data / "meta.properties").write_text(f"version=1\ncluster.id={CLUSTER}\nnode.id={node}\n")
            listeners = f"PLAINTEXT://127.0.0.1:{port},REPLICATION://127.0.0.1:{replication[node]}"
            voters = f"{MAIN}@127.0.0.1:{controller}"
            if node == MAIN:
                listeners += f",CONTROLLER://127.0.0.1:{controller}"
            own = {
                "node.id": node,
                "log.dirs": data,
                "process.roles": "broker,controller" if node == MAIN else "broker",
                "controller.quorum.voters": voters if node == MAIN else self.link.redirect(voters),
                "listeners": listeners,
                "advertised.listeners": self.link.redirect(listeners),
            }
            properties = run.folder / f"node-{node}.properties"
            properties.write_text("".join(f"{name}={value}\n" for name, value in own.items()) + SETTINGS)
            self._brokers.append(run.start([*broker_command(libs), str(properties)]))
        wait_until(lambda: self._have_logged("Kafka Server started"), "both brokers", START_S, 0.5)
        wait_until(lambda: len(self._admin.list_topics(timeout=WAIT_S).brokers) == 2, "both brokers", poll_s=0.5)
        # A search for a coordinator would create it too, but librdkafka can abort the process if that fails.
        self.create(OFFSETS, 2, {"cleanup.policy": "compact"})
        wait_until(lambda: self.is_in_sync(OFFSETS), "the coordinators", poll_s=0.5)

    def new_replicated_topic(self, partitions: int) -> str:
        """The remote broker coordinates the group of the same name."""
        leaders = self._admin.list_topics(OFFSETS, WAIT_S).topics[OFFSETS].partitions
        name = unique("open-")
        # Kafka chooses by Java's hash of the name, which is odd if the sum of its characters is.
        while leaders[sum(name.encode()) % 2].leader != REMOTE:
            name = unique("open-")
        self._admin.create_topics([ADMIN.NewTopic(name, partitions)], operation_timeout=WAIT_S)[name].result()
        wait_until(lambda: self.is_in_sync(name), f"the leaders of {name}")
        # Only one broker has answered that, and the other may learn of the topic later.
        wait_until(lambda: self._have_logged(f"Created log for partition {name}-0 "), f"{name} on both brokers")
        return name

    def _have_logged(self, text: str) -> bool:
        return all(text in broker.errors() for broker in self._brokers)


def broker_command(libs: Path) -> list[str]:
    """As in scripts/kafka, whose archive of classes halves the start, but fits only this order of the jars."""
    options = ["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
    options += [f"-XX:SharedArchiveFile={archive}" for archive in libs.parent.glob("classes-*.jsa")]
    return ["java", *options, "-cp", ":".join(sorted(map(str, libs.glob("*.jar")))), "kafka.Kafka"]
