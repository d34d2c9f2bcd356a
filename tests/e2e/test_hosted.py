"""The production call on a broker with the limits of hosted services, and on another implementation of Kafka."""

import json
import re
import shlex
import subprocess
import time
from collections import defaultdict
from itertools import pairwise

import pytest
from confluent_kafka import Producer
from harness.processes import wait_until
from harness.proxy import Proxy
from harness.servers import Kafka, unique
from harness.tools import PROGRAMS, ROOT

TOKEN = "0123456789abcdef0123456789abcdef"
DAY_MS = 24 * 3600 * 1000
# The limits of HostedPolicy.java, and that of the proxy.
WEEK_MS, RECORD_BYTES, IDLE_S = str(7 * DAY_MS), str(8 << 20), 240
SETTINGS = [
    "create.topic.policy.class.name=HostedPolicy",
    "offset.metadata.max.bytes=1024",
    "auto.create.topics.enable=true",
    # The proxy cannot edit what TLS has encrypted.
    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SECURE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
]
LOGIN = {
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.username": "writer",
    "sasl.password": "writer-secret",
}
AUTO_CREATE = {"allow.auto.create.topics": "true"}


@pytest.fixture(scope="module")
def limited_kafka(tmp_path_factory):
    classes = tmp_path_factory.mktemp("policy")
    # The policy is compiled against the jars of a broker, which the script may have to fetch first.
    jars = subprocess.check_output([ROOT / Kafka.SCRIPT, "libs"], text=True).splitlines()[-1]
    subprocess.run(["javac", "-cp", f"{jars}/*", "-d", classes, PROGRAMS / "HostedPolicy.java"], check=True)
    settings = [word for setting in SETTINGS for word in ("--set", setting)]
    with Kafka.running("--classes", str(classes), *settings, is_private=True) as server:
        yield server


@pytest.fixture
def hosted(run, limited_kafka):
    """A new topic with the largest records that the broker allows, behind a proxy."""
    run.kafka = limited_kafka
    secure = run.kafka.variable("SECURE")
    proxy = Proxy([int(secure.rpartition(":")[2])], is_kafka=True, hides_replicas=True, drops_idle_s=IDLE_S)
    run.stack.callback(proxy.close)
    site = Site(run, proxy.redirect(secure), LOGIN, {"max.message.bytes": RECORD_BYTES})
    site.proxy = proxy
    return site


class Site:
    """A source topic, and a subscription of the same name."""

    def __init__(self, run, brokers, login, settings, name=None, partitions=2):
        self.run = run
        self.brokers = brokers
        self.login = login
        self.name = name or unique("open-")
        self.parked = f"{self.name}-parked"
        self.address = run.free_address()
        run.environment["PROCESSION_ADMIN_TOKEN"] = TOKEN
        run.kafka.create(self.name, partitions, settings)
        self._producer = Producer({"bootstrap.servers": run.kafka.brokers})

    def send(self, records):
        for key, cents in records:
            self._producer.produce(self.name, key=key, value=json.dumps({"cents": cents}))
        assert self._producer.flush(60) == 0

    def start_service(self, **environment):
        login = {"RDKAFKA_" + name.upper().replace(".", "_"): value for name, value in self.login.items()}
        command = [self.run.example("kafka_service"), self.brokers, self.name, self.name, self.address]
        return self.run.start(command, **login, **environment)

    def options(self):
        return [f"-X{name}={value}" for name, value in self.login.items()]

    def cli(self, command, *arguments, subscription=None, code=0):
        source = f"kafka://{self.brokers}/{self.name}"
        subscription = subscription or self.name
        return self.run.cli(command, source, "--subscription", subscription, *self.options(), *arguments, code=code)

    def letters(self, *arguments, code=0):
        park_log = f"kafka://{self.brokers}/{self.parked}"
        return self.run.cli("parked", *arguments, "--log", park_log, *self.options(), code=code)

    def admin(self, *words):
        return self.run.cli("admin", "--url", f"http://{self.address}/admin", *words).text()


def amounts(service):
    by_key = defaultdict(list)
    for found in re.finditer(r"^(\S+): (\d+)\n", service.output.read_text(), re.MULTILINE):
        by_key[found[1]].append(int(found[2]))
    return dict(by_key)


def wait_for(service, expected):
    """Waits for as many records as expected, and compares them."""

    def count(by_key):
        return sum(map(len, by_key.values()))

    wait_until(lambda: count(amounts(service)) >= count(expected) or not service.is_running(), "the records")
    assert amounts(service) == expected


def check_production_path(site, idle_s=0, **environment):
    """Of 6,000 keys, 600 fail. Two more are paused, and leave more gaps than 1,024 bytes of progress can describe."""
    keys = [f"order-{number}" for number in range(6000)]
    failing = keys[::10]
    healthy = set(keys) - set(failing)
    paused = ["first-paused", "second-paused"]
    site.send((key, 1 if number % 10 else "lots") for number, key in enumerate(keys))
    service = site.start_service(**environment)
    expected = {key: [1] for key in healthy}
    wait_for(service, expected)
    # The producer of the controls topic has a connection from here on.
    assert "stored" in site.admin("pause", paused[0])

    if idle_s:
        logged = len(service.errors())
        time.sleep(idle_s)
        began = time.monotonic()
        assert "stored" in site.admin("pause", paused[1])
        site.send([("late", "lots")])
        wait_until(lambda: "late" in service.errors()[logged:], "the parking of a key")
        site.letters("show", "late")
        print(f"pause_and_park_s={time.monotonic() - began:.1f}")
        assert time.monotonic() - began < 10
        assert [line for line in service.errors()[logged:].splitlines() if "WARN" in line and "late" not in line] == []

    site.admin("pause", paused[1])
    held = {key: [] for key in paused}
    records = []
    for number, key in enumerate(keys):
        records.append((key, 2))
        if number % 4 == 0:
            held[paused[number // 4 % 2]].append(number)
            records.append((paused[number // 4 % 2], number))
    site.send(records)
    expected = {key: [1, 2] for key in healthy}
    wait_for(service, expected)
    assert service.stop() == 0, service.summary()

    site.send((key, 3) for key in keys)
    service.start()
    expected = {key: [1, 2, 3] for key in healthy}
    wait_for(service, expected)

    fixed = failing[0]
    first = site.letters("show", fixed).lines()[1].split()[0]
    site.letters("supersede", first, "--payload", '{"cents":1}')
    site.letters("redrive", fixed)
    for key in paused:
        site.admin("resume", key)
    expected |= {fixed: [1, 2, 3], **held}
    wait_for(service, expected)
    assert service.stop() == 0, service.summary()
    assert amounts(service) == expected
    listed = set(re.findall(r"order-\d+", site.letters("list", "--json").text()))
    assert listed == set(failing) - {fixed}
    return service


@pytest.mark.parametrize("idle_s", [pytest.param(0, marks=pytest.mark.ci), IDLE_S + 10])
def test_the_service_needs_only_its_login_and_a_park_retention(hosted, idle_s):
    service = check_production_path(hosted, idle_s, PARK_RETENTION="7d")
    warnings = "\n".join(line for line in service.errors().splitlines() if "WARN" in line)
    for warning in (
        "default replication factor",
        f"max.message.bytes={RECORD_BYTES}, but needs",
        f"retention.ms={WEEK_MS}, but needs",
    ):
        assert warning in warnings
    assert "the store has refused" in service.errors()
    assert hosted.proxy.lost == 0


@pytest.mark.ci
def test_init_and_consume_adapt_once_the_retention_is_accepted(run, hosted):
    hosted.send([("a", 1)])
    for refused in (hosted.cli("init", code=1), hosted.start_service().ended(1)):
        assert "--park-retention" in refused.errors() and "KafkaOptions::park_retention" in refused.errors()
        assert "kafka-topics.sh" not in refused.errors()
    assert "lower `park_retention`" in hosted.cli("init", "--park-retention=8d", code=1).errors()

    for _ in range(2):
        accepted = hosted.cli("init", "--park-retention=7d")
        assert "may block its key" in accepted.errors() and "may repeat records" in accepted.errors()
    limits = {"cleanup.policy": "delete", "retention.ms": WEEK_MS, "retention.bytes": "-1"}
    assert run.kafka.own_settings(hosted.parked) == limits | {"max.message.bytes": RECORD_BYTES}
    assert run.kafka.own_settings(f"{hosted.name}-progress") == limits

    config = accepted.output.read_text()
    consume = ["consume", "--config=c.toml", "--until-end", "--exec=exit 65"]
    (run.folder / "c.toml").write_text(re.sub(r"park_retention.*", "", config))
    assert f"retention.ms={WEEK_MS}, but needs -1; if the brokers" in hosted.cli(*consume, code=1).errors()
    (run.folder / "c.toml").write_text(config)
    hosted.cli(*consume, code=3)
    assert "1 record" in hosted.letters("show", "a").text()


@pytest.mark.ci
def test_a_park_topic_with_a_limit_in_bytes_stays_refused(run, hosted):
    run.kafka.create(hosted.parked, 1, {"retention.bytes": "1000000000"})
    assert "retention.bytes=1000000000, but needs -1" in hosted.cli("init", "--park-retention=7d", code=1).errors()


@pytest.mark.ci
def test_the_progress_topic_of_a_source_without_a_time_limit_gets_the_retention_of_the_broker(run, hosted):
    site = Site(run, hosted.brokers, LOGIN, {"cleanup.policy": "compact"})
    assert "may repeat records" in site.cli("init", "--park-retention=7d").errors()
    assert run.kafka.own_settings(f"{site.name}-progress") == {"cleanup.policy": "delete"}


@pytest.mark.ci
def test_auto_creation_applies_to_a_source_and_to_no_topic_of_the_subscription(run, hosted):
    hosted.login = LOGIN | AUTO_CREATE
    hosted.cli("init", code=1)
    hosted.start_service().ended(1)
    hosted.cli("consume", "--until-end", f"--park=kafka://{hosted.brokers}/{hosted.parked}", code=1)
    hosted.letters("list", code=1)
    assert hosted.parked not in run.kafka.topics()
    assert run.kafka.own_settings(f"{hosted.name}-controls") == {"cleanup.policy": "compact"}

    source = unique("open-")
    run.start([run.binary, "cat", f"kafka://{hosted.brokers}/{source}", *hosted.options()]).wait()
    wait_until(lambda: source in run.kafka.topics(), "the broker to create a source")


@pytest.mark.ci
def test_a_running_service_does_not_bring_its_deleted_topics_back(run, hosted):
    """librdkafka's producers create topics by default."""
    hosted.login = LOGIN | {"topic.metadata.refresh.interval.ms": "100"}
    hosted.send([("a", "lots"), ("b", 1)])
    service = hosted.start_service(PARK_RETENTION="7d")
    wait_for(service, {"b": [1]})
    assert "stored" in hosted.admin("pause", "b")
    deleted = {hosted.parked, f"{hosted.name}-controls"}
    for topic in deleted:
        run.kafka.delete(topic)
    wait_until(lambda: not service.is_running() or deleted & run.kafka.topics(), "the service to stop")
    assert not deleted & run.kafka.topics()


@pytest.mark.ci
def test_a_login_without_rights_gets_all_commands_at_once(run, hosted):
    site = Site(run, hosted.brokers, LOGIN, {}, name=unique("closed-"))
    site.send([("a", 1)])
    for role in ("parked", "controls", "progress"):
        run.kafka.create(f"{site.name}-{role}", 1, {"cleanup.policy": "compact"} if role == "controls" else {})

    def commands(process):
        return re.findall(r"^kafka-acls\.sh .*", process.errors(), re.MULTILINE)

    refused = site.cli("init", "--park-retention=7d", code=1)
    assert len(commands(refused)) == 3
    (run.folder / "c.toml").write_text(refused.output.read_text())
    assert commands(site.cli("consume", "--config=c.toml", code=1)) == commands(refused)
    from_rust = site.start_service(PARK_RETENTION="7d").ended(1)
    for command in commands(refused):
        assert re.sub(f"{site.name}(?=-)|(?<=--group ){site.name}", "SUBSCRIPTION", command) in from_rust.errors()

    for command in commands(refused):
        words = shlex.split(command)
        values = defaultdict(list)
        for option, value in pairwise(words):
            values[option].append(value)
        for kind in ("topic", "group"):
            for name in values[f"--{kind}"]:
                for operation in values["--operation"]:
                    run.kafka.allow(values["--allow-principal"][0], kind, name, operation)
    wait_for(site.start_service(PARK_RETENTION="7d"), {"a": [1]})

    site.login = LOGIN | {"sasl.password": "wrong"}
    assert commands(site.cli("init", code=1)) == []


@pytest.mark.ci
def test_subscriptions_whose_topics_collide_are_told_to_choose_another_name(hosted):
    hosted.cli("init", "--park-retention=7d", subscription=f"{hosted.name}.a")
    errors = hosted.cli("init", "--park-retention=7d", subscription=f"{hosted.name}:a", code=1).errors()
    assert "choose another name for the subscription" in errors and "kafka-topics.sh" not in errors


def test_a_single_broker_without_a_coordinator_is_named(run):
    run.kafka = run.private_kafka("--set", "offsets.topic.replication.factor=3")
    site = Site(run, run.kafka.brokers, {}, {})
    service = site.start_service()
    for refused in (site.cli("init", code=1), service.ended(1)):
        assert "the coordinator of consumer group" in refused.errors()
        assert re.search(r"`offsets.topic.replication.factor`.* set that to 1 ", refused.errors())


def test_the_production_path_on_kfake(run):
    program = run.folder / "kfake"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", program], cwd=PROGRAMS / "kfake", check=True)
    brokers = run.start([str(program)]).printed(r"^brokers: (.*)")
    run.kafka = Kafka({Kafka.VARIABLE: brokers})
    site = Site(run, brokers, {}, {}, partitions=6)
    check_production_path(site)
    assert "created" not in site.cli("init").errors()
