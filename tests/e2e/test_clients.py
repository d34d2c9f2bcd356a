"""Runs the CLI beside other Kafka clients, and on brokers with logins and limits."""

import functools
import json
import os
import re
import sys
import time
import tomllib
from pathlib import Path
from urllib.parse import urlparse

import pytest
from harness.guides import Guide
from harness.processes import Process, wait_until
from harness.run import Run
from harness.tools import PROGRAMS, ROOT, java, maven_install
from harness.web import Request

GUIDE = Guide.read("cdc")
DEBEZIUM = "3.8.0.Final"
TOKEN_LIFETIME_S = 8


@pytest.fixture(autouse=True)
def admin_token(run: Run) -> None:
    run.environment["PROCESSION_ADMIN_TOKEN"] = os.urandom(16).hex()


def start_connect(run: Run, connector: str) -> None:
    runtime = f"org.apache.kafka:connect-runtime:{run.kafka.variable('VERSION')}"
    debezium = f"io.debezium:debezium-connector-postgres:{DEBEZIUM}"
    jars = maven_install(run.folder, runtime, debezium, "org.slf4j:slf4j-simple:1.7.36")
    worker = [
        f"bootstrap.servers={run.kafka.brokers}",
        f"listeners=http://{run.free_address()}",
        "offset.storage.file.filename=offsets",
        "plugin.discovery=service_load",
        *(line for line in connector.splitlines() if ".converter=" in line),
    ]
    (run.folder / "worker.properties").write_text("\n".join(worker))
    (run.folder / "shop.properties").write_text(connector)
    main_class = "org.apache.kafka.connect.cli.ConnectStandalone"
    run.start(java(jars, main_class, "worker.properties", "shop.properties"))


def operation(request: Request) -> str:
    """Debezium's letter for it, or a dash for a tombstone."""
    return str(json.loads(request.body)["payload"]["op"]) if request.body else "-"


def test_the_debezium_guide_works_as_printed(run: Run) -> None:
    # The guide has fixed names, and changes a setting of the server.
    run.kafka, postgres = run.private_kafka(), run.private_postgres()
    admin, orders, customers = run.free_address(), "shop.public.orders", "shop.public.customers"
    guide = GUIDE.text.replace("port=5432", f"port={urlparse(postgres.url).port}")
    guide = guide.replace("localhost:9092", run.kafka.brokers).replace("localhost:8080", f"127.0.0.1:{run.port}")
    connector, init, consume, pause, redrive, serial = Guide(guide.replace("127.0.0.1:9464", admin)).blocks()
    postgres.psql("ALTER SYSTEM SET wal_level = logical")
    postgres.control("restart")
    sql = functools.partial(postgres.psql, url=postgres.new_database("shop"))
    for table, column in [("orders", "id"), ("customers", "customer_id")]:
        sql(
            f"CREATE TABLE {table} ({column} int PRIMARY KEY, n int)",
            f"INSERT INTO {table} SELECT generate_series(1, 50)",
        )
    run.kafka.tool("create", "4", orders)
    run.kafka.tool("create", "1", customers)
    start_connect(run, connector + "skipped.operations=none\n")

    broken = {(orders, "42")}
    accepted = run.serve(lambda it: 422 if (it.log, it.key) in broken else 204)
    run.shell(init)
    sidecar = run.start(["sh", "-c", f"exec {consume}"])
    wait_until(lambda: len(accepted) == 99, "the snapshot")
    sql("UPDATE orders SET n = 1", "UPDATE customers SET n = 1", "DELETE FROM orders")
    wait_until(lambda: len(accepted) == 296, "the changes of all other rows")
    print(said := run.shell(pause).text(), end="")
    assert ": parked" in said and "422" in said and 'paused key "42"' in said, (
        "expected order 42 to be parked and paused"
    )
    broken.clear()
    first, second = redrive.splitlines()
    print(run.shell(first, PROCESSION_ADMIN_URL=admin).text(), end="")
    sql("INSERT INTO orders VALUES (42), (43)")
    wait_until(lambda: len(accepted) > 296, "order 43")
    assert [it.key for it in accepted[296:]] == ["43"], "expected the pause to hold"
    print(run.shell(second, PROCESSION_ADMIN_URL=admin).text(), end="")
    wait_until(lambda: len(accepted) == 302, "order 42")
    for key in range(1, 51):
        for log, expected in [(orders, "rud-c" if key in (42, 43) else "rud-"), (customers, "ru")]:
            found = "".join(operation(it) for it in accepted if (it.log, it.key) == (log, str(key)))
            assert found == expected, f"expected {expected} for {key} in {log}, not {found}"

    sql("TRUNCATE customers", "INSERT INTO customers VALUES (1)")
    assert sidecar.wait() == 1 and "`absent_key`" in sidecar.errors(), "expected the truncate to stop the consumer"
    print(sidecar.errors().splitlines()[-1])
    assert "t" not in map(operation, accepted), "expected the truncate not to be sent"
    accepted.clear()
    (run.folder / "serial.toml").write_text(serial)
    run.consumer(run.kafka.log(customers), "serial", "--config=serial.toml")
    wait_until(lambda: len(accepted) == 102, "all changes of the truncated table")
    assert "".join(map(operation, accepted)) == "r" * 50 + "u" * 50 + "tc", "expected the truncate in its place"


def test_a_confluent_group_is_taken_over_and_given_back(run: Run) -> None:
    topic, path = run.kafka.new_topic(6), run.folder / "handled"
    log, handled = run.kafka.log(topic), run.stack.enter_context(path.open("ab", buffering=0))

    def confluent(role: str) -> Process:
        return run.start([sys.executable, str(PROGRAMS / "confluent_client.py"), run.kafka.brokers, role, topic])

    accepted = run.serve(lambda it: 204 if handled.write(it.body) else 500)
    producer, old = confluent("produce"), confluent("consume")
    wait_until(lambda: len(old.lines()) > 50, "the old consumer to run")
    (run.folder / "beside.toml").write_text('on_exhausted = "block"')
    refused = run.consumer(log, topic, "--config=beside.toml")
    assert refused.wait() == 1 and "-X partition.assignment.strategy" in refused.errors(), "expected a remedy"
    sidecar = run.consumer(log, topic, "--config=beside.toml", "-X", "partition.assignment.strategy=range")
    wait_until(lambda: len(accepted) > 50, "the sidecar to share the group")
    assert old.stop() == 0, "expected the old consumer to stop"
    wait_until(lambda: len({it.key for it in accepted}) == 30, "the sidecar to have all keys")
    old = confluent("consume")
    wait_until(lambda: len(old.lines()) > 50, "the old consumer to return")
    assert sidecar.stop() == 0, "expected the sidecar to stop"
    wait_until(lambda: len({int(it) % 30 for it in old.lines()}) == 30, "the old consumer to have all keys")
    producer.stop()
    wait_until(lambda: set(path.read_text().split()) == set(producer.lines()), "every record")
    by_key = [sorted(map(int, lines), key=lambda it: it % 30) for lines in (path.read_text().split(), producer.lines())]
    assert by_key[0] == by_key[1], "expected each record once, in the order of its key"
    print(f"records={len(by_key[0])} by_the_sidecar={len(accepted)}")

    again = run.shell(
        f"procession consume {log} --subscription {topic}-2 --until-end -X group.protocol=consumer"
    ).text()
    assert again.count("\torder-") == len(by_key[0]), "expected every record under the new protocol"
    run.shell(f"(echo k; seq -f order-%g 0 29) | procession send {log} --key k")
    records = map(json.loads, run.shell(f"procession cat {log} --json").text().splitlines())
    assert len({(it["key"], it["partition"]) for it in records}) == 30, "expected each key in one partition"


def test_logins_with_java_properties_and_expiring_tokens(run: Run) -> None:
    topic, roots = run.kafka.new_topic(1, "-parked"), run.kafka.variable("CA")
    log = f"kafka://{run.kafka.variable('SECURE')}/{topic}"
    properties = [
        "security.protocol=SASL_SSL",
        "sasl.mechanism : SCRAM-SHA-256",
        "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\",
        "    username='writer' \\",
        '    password\\="writer-secret";',
    ]
    (run.folder / "client.properties").write_text("\r\n".join(properties), encoding="utf-16")
    send = f"printf 'k\\n%s\\n' $KEY | procession send {log} --key k --properties client.properties"
    assert "certificate" in run.shell(send, 1, KEY="good").text(), "expected an unknown certificate to be refused"
    run.shell(send, KEY="good", SSL_CERT_FILE=roots)

    (run.folder / "token.sh").write_text(f"""
        [ ! -e hang ] || sleep 600
        encode() {{ printf "$@" | base64 -w0 | tr +/ -_ | tr -d =; }}
        claims=$(encode '{{"sub":"writer","exp":%d}}' $(($(date +%s) + {TOKEN_LIFETIME_S})))
        echo "$(encode '{{"alg":"none"}}').$claims." | tee -a tokens""")
    accepted = run.serve(lambda it: 204 if it.key == "good" else 422)
    sidecar = run.consumer(log, topic, f"--park={log}-parked", "--oauth-command=sh token.sh", SSL_CERT_FILE=roots)
    wait_until(lambda: accepted, "a record")
    # The second time, the producer of the park topic has been idle.
    for key in ("first", "second"):
        time.sleep(3 * TOKEN_LIFETIME_S + 1)
        run.shell(send, KEY=key, SSL_CERT_FILE=roots)
        as_json = """printf '{"access_token":"%s","expires_in":"8"}' $(sh token.sh)"""
        show = f'until procession parked show --log {log}-parked --oauth-command "$TOKEN" {key}; do sleep 1; done'
        run.shell(show, TOKEN=as_json, SSL_CERT_FILE=roots)
    (run.folder / "hang").touch()
    hung = run.shell(f"procession cat {log} --oauth-command 'sh token.sh'", 1).text()
    assert "--oauth-command failed: it did not finish within 10s" in hung, "expected a timeout"
    wait_until(lambda: "did not finish within" in sidecar.errors(), "the sidecar to report the command")
    (run.folder / "hang").unlink()
    run.shell(send, KEY="good", SSL_CERT_FILE=roots)
    wait_until(lambda: len(accepted) == 2, "the sidecar to recover")
    tokens = (run.folder / "tokens").read_text().split()
    assert not any(token in sidecar.errors() for token in tokens), "expected no token in the messages"
    print(f"tokens={len(tokens)}")


def test_two_replicas_run_with_the_sidecar_manifest(run: Run) -> None:
    topic = run.kafka.new_topic(4)
    run.shell(f"procession init {run.kafka.log(topic)} --subscription {topic} > procession.toml")
    manifest = (ROOT / "ops/sidecar.yml").read_text().replace("localhost:8080", f"127.0.0.1:{run.port}")
    manifest = manifest.replace("kafka:9092/orders", f"{run.kafka.brokers}/{topic}").replace('"billing-', f'"{topic}-')
    manifest = manifest.replace("/etc/procession/", "")
    [config] = re.findall(r"procession\.toml: \|\n(.*?)^---", manifest, re.MULTILINE | re.DOTALL)
    printed = (run.folder / "procession.toml").read_text()
    assert tomllib.loads(config) == tomllib.loads(printed), "expected the manifest to have the settings of `init`"
    [listed] = re.findall(r" args:\n((?: +- \S+\n)+)", manifest)
    addresses = [run.free_address(), run.free_address()]
    peers = " --admin-peer=".join(addresses)
    options = listed.replace(" - ", " ").replace("billing-peers:9464", peers).replace("=billing", f"={topic}")
    accepted = run.serve(lambda _: 204)
    replicas = [run.start([run.binary, *options.replace("[::]:9464", it).split()]) for it in addresses]
    wait_until(lambda: all("partition assigned" in it.errors() for it in replicas), "both to have partitions")
    run.shell(f"(echo k; seq 100) | procession send {run.kafka.log(topic)} --key k")
    wait_until(lambda: len(accepted) == 100, "every record")
    run.shell(f"procession admin --url {addresses[0]} seek --to earliest --execute")
    wait_until(lambda: len(accepted) == 200, "the seek to move every partition")


def test_a_fetch_quota_is_survived_and_named(run: Run) -> None:
    topic = run.kafka.new_topic(4)
    log = run.kafka.log(topic)
    quota = ["--alter", f"--client={topic}", "--add-config", "consumer_byte_rate=100000"]
    run.kafka.java("kafka.admin.ConfigCommand", "--bootstrap-server", run.kafka.brokers, *quota)
    run.cli("send", log, "--key", "k", given="k,v\n" + "".join(f"{n},{os.urandom(5000).hex()}\n" for n in range(400)))
    accepted = run.serve(lambda _: 204)
    sidecar = run.consumer(log, topic, "--until-end", "-X", f"client.id={topic}")
    assert sidecar.wait() == 0 and len(accepted) == 400, "expected each record once"
    print(messages := sidecar.errors(), end="")
    assert "quota" in messages and "fetch.wait.max.ms" not in messages, (
        "expected the member to stay, and name the quota"
    )


def test_commits_fit_a_low_metadata_limit(run: Run) -> None:
    state = Path(run.kafka.variable("STATE"))
    settings = state / "node-1/server.properties"
    original = settings.read_text()

    def restart(text: str) -> None:
        settings.write_text(text)
        run.kafka.control("restart")

    run.stack.callback(restart, original)
    restart(original + "\noffset.metadata.max.bytes=1024\n")
    topic = run.kafka.new_topic(1)
    log = run.kafka.log(topic)
    keys = ["stuck" if byte < 128 else str(byte) for byte in os.urandom(3000)]
    run.cli("send", log, "--key", "k", given="k,n\n" + "".join(f"{key},{n}\n" for n, key in enumerate(keys)))
    accepted = run.serve(lambda it: 422 if it.key == "stuck" else 204)
    (run.folder / "c.toml").write_text('on_exhausted = "block"')
    refused = run.consumer(log, topic, "--config=c.toml")
    assert refused.wait() == 1 and "progress_bytes_max`" in refused.errors(), "expected a remedy"
    (run.folder / "c.toml").write_text('on_exhausted = "block"\nprogress_bytes_max = 1024')
    accepted.clear()
    sidecar = run.consumer(log, f"{topic}-2", "--config=c.toml")
    wait_until(lambda: len(accepted) == len(keys) - keys.count("stuck"), "all other keys")
    sidecar.stop()
    assert "offset.metadata.max.bytes" not in sidecar.errors(), "expected every commit to fit"
