#!/usr/bin/env python3
"""Runs the CLI beside other Kafka clients, and on brokers with logins and limits.

    scripts/postgres run -- scripts/kafka run -- scripts/check-clients [--binary CLI] CHECK...

    debezium  docs/cdc.md, as it is printed; only this one needs PostgreSQL and Maven, and new servers
    takeover  take over a running confluent-kafka group, and give it back
    logins    Java's client.properties, root certificates, and a token command that expires and then hangs
    sidecar   two replicas with the options of ops/sidecar.yml
    quota     a fetch quota
    metadata  a broker that takes 1,024 bytes of commit metadata; restarts the broker

Last line: checks=N   Exit code 1 if a check fails.
"""

import argparse
import json
import os
import re
import socket
import subprocess
import threading
import time
import tomllib
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlparse

from kills import ROOT, TARGET, variable
from receivers import TOOLS, Process, Run, install

GUIDE = (ROOT / "docs/cdc.md").read_text()
DEBEZIUM = "3.7.1.Final"
CONFLUENT = "confluent-kafka==2.16.2"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]
TOKEN_LIFETIME_S = 8


@dataclass
class Request:
    log: str | None
    key: str | None
    body: bytes


def main() -> None:
    checks = [check_debezium, check_takeover, check_logins, check_sidecar, check_quota, check_metadata]
    by_name = {check.__name__.removeprefix("check_"): check for check in checks}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, help="the CLI; by default, a debug build")
    parser.add_argument("checks", nargs="+", metavar="CHECK", choices=by_name)
    args = parser.parse_args()
    if not args.binary:
        build = ["cargo", "build", "--quiet", "--bin", "procession", "--features", "cli,kafka-ssl"]
        subprocess.run(build, cwd=ROOT, check=True)
    binary = (args.binary or TARGET / "debug/procession").resolve()
    os.environ.update(PATH=f"{binary.parent}:{os.environ['PATH']}", PROCESSION_ADMIN_TOKEN=os.urandom(16).hex())
    for name in args.checks:
        started = time.monotonic()
        with ExitStack() as stack:
            by_name[name](Run(str(binary), stack))
        print(f"{name}: ok in {time.monotonic() - started:.0f} s", flush=True)
    print(f"checks={len(args.checks)}")


def brokers() -> str:
    return variable("PROCESSION_KAFKA")


def new_topic(run: Run, partitions: int, *suffixes: str) -> str:
    """Also creates a topic for each suffix. The broker's user `writer` has access to them."""
    name = f"open-{os.urandom(4).hex()}"
    run.kafka(brokers(), "create", str(partitions), name, *(name + suffix for suffix in suffixes))
    return name


def configure(run: Run, entity: str, setting: str) -> None:
    tool = [*JAVA, f"{variable('PROCESSION_KAFKA_LIBS')}/*", "kafka.admin.ConfigCommand", "--bootstrap-server", brokers()]
    run.expect(run.start([*tool, "--alter", entity, "--add-config", setting]).wait() == 0, f"{setting} to be set")


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def shell(run: Run, script: str, code: int = 0, **environment: str) -> str:
    """Returns its output and its messages."""
    process = run.start(["sh", "-ec", script], **environment)
    run.expect(process.wait() == code, f"exit code {code} of {script}")
    return process.output.read_text() + process.errors()


def serve(run: Run, status_of: Callable[[Request], int]) -> list[Request]:
    """Returns the list to which accepted requests are added."""
    accepted: list[Request] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            request = Request(self.headers["ce-log"], self.headers["ce-partitionkey"], body)
            if (status := status_of(request)) == 204:
                accepted.append(request)
            self.send_response_only(status)
            self.end_headers()

    ThreadingHTTPServer.request_queue_size = 128
    server = run.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", run.port), Handler))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    run.stack.callback(server.shutdown)
    return accepted


def sql(*statements: str, database: str = "shop") -> None:
    url = variable("PROCESSION_POSTGRES").rsplit("/", 1)[0] + f"/{database}"
    subprocess.run(["psql", "-qv", "ON_ERROR_STOP=1", url, *(f"--command={it}" for it in statements)], check=True)


def start_connect(run: Run, connector: str) -> None:
    libraries = run.folder / "libraries"
    artifacts = [
        ("org.apache.kafka", "connect-runtime", variable("PROCESSION_KAFKA_VERSION")),
        ("io.debezium", "debezium-connector-postgres", DEBEZIUM),
        ("org.slf4j", "slf4j-simple", "1.7.36"),
    ]
    name = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
    dependencies = "".join(f"<dependency>{name.format(*it)}</dependency>" for it in artifacts)
    project = f"{name.format('procession', 'debezium', 1)}<dependencies>{dependencies}</dependencies>"
    (run.folder / "pom.xml").write_text(f"<project><modelVersion>4.0.0</modelVersion>{project}</project>")
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies"
    subprocess.run(["mvn", "-q", "-B", goal, f"-DoutputDirectory={libraries}"], cwd=run.folder, check=True)
    worker = [
        f"bootstrap.servers={brokers()}",
        f"listeners=http://{free_address()}",
        "offset.storage.file.filename=offsets",
        "plugin.discovery=service_load",
        *(line for line in connector.splitlines() if ".converter=" in line),
    ]
    (run.folder / "worker.properties").write_text("\n".join(worker))
    (run.folder / "shop.properties").write_text(connector)
    main_class = "org.apache.kafka.connect.cli.ConnectStandalone"
    run.start([*JAVA, f"{libraries}/*", main_class, "worker.properties", "shop.properties"])


def operation(request: Request) -> str:
    """Debezium's letter for it, or a dash for a tombstone."""
    return str(json.loads(request.body)["payload"]["op"]) if request.body else "-"


def check_debezium(run: Run) -> None:
    admin, orders, customers = free_address(), "shop.public.orders", "shop.public.customers"
    guide = GUIDE.replace("port=5432", f"port={urlparse(variable('PROCESSION_POSTGRES')).port}")
    guide = guide.replace("localhost:9092", brokers()).replace("localhost:8080", f"127.0.0.1:{run.port}")
    blocks = re.findall(r"^```\w+\n(.*?)^```$", guide.replace("127.0.0.1:9464", admin), re.MULTILINE | re.DOTALL)
    connector, init, consume, pause, redrive, serial = blocks
    sql("ALTER SYSTEM SET wal_level = logical", "CREATE DATABASE shop", database="postgres")
    shell(run, '"$SCRIPT" restart --state "$PROCESSION_POSTGRES_STATE"', SCRIPT=str(ROOT / "scripts/postgres"))
    for table, column in [("orders", "id"), ("customers", "customer_id")]:
        sql(f"CREATE TABLE {table} ({column} int PRIMARY KEY, n int)", f"INSERT INTO {table} SELECT generate_series(1, 50)")
    run.kafka(brokers(), "create", "4", orders)
    run.kafka(brokers(), "create", "1", customers)
    start_connect(run, connector + "skipped.operations=none\n")

    broken = {(orders, "42")}
    accepted = serve(run, lambda it: 422 if (it.log, it.key) in broken else 204)
    shell(run, init)
    sidecar = run.start(["sh", "-c", f"exec {consume}"])
    run.wait_until(lambda: len(accepted) == 99, "the snapshot")
    sql("UPDATE orders SET n = 1", "UPDATE customers SET n = 1", "DELETE FROM orders")
    run.wait_until(lambda: len(accepted) == 296, "the changes of all other rows")
    print(said := shell(run, pause), end="")
    run.expect(": parked" in said and "422" in said and 'paused key "42"' in said, "order 42 to be parked and paused")
    broken.clear()
    first, second = redrive.splitlines()
    print(shell(run, first, PROCESSION_ADMIN_URL=admin), end="")
    sql("INSERT INTO orders VALUES (42), (43)")
    run.wait_until(lambda: len(accepted) > 296, "order 43")
    run.expect([it.key for it in accepted[296:]] == ["43"], "the pause to hold")
    print(shell(run, second, PROCESSION_ADMIN_URL=admin), end="")
    run.wait_until(lambda: len(accepted) == 302, "order 42")
    for key in range(1, 51):
        for log, expected in [(orders, "rud-c" if key in (42, 43) else "rud-"), (customers, "ru")]:
            found = "".join(operation(it) for it in accepted if (it.log, it.key) == (log, str(key)))
            run.expect(found == expected, f"{expected} for {key} in {log}, not {found}")

    sql("TRUNCATE customers", "INSERT INTO customers VALUES (1)")
    run.expect(sidecar.wait() == 1 and "`absent_key`" in sidecar.errors(), "the truncate to stop the consumer")
    print(sidecar.errors().splitlines()[-1])
    run.expect("t" not in map(operation, accepted), "the truncate not to be sent")
    accepted.clear()
    (run.folder / "serial.toml").write_text(serial)
    run.consumer(f"kafka://{brokers()}/{customers}", "serial", "--config=serial.toml")
    run.wait_until(lambda: len(accepted) == 102, "all changes of the truncated table")
    run.expect("".join(map(operation, accepted)) == "r" * 50 + "u" * 50 + "tc", "the truncate in its place")


def check_takeover(run: Run) -> None:
    install()
    subprocess.run([TOOLS / "bin/pip", "install", "--quiet", "--disable-pip-version-check", CONFLUENT], check=True)
    topic, path = new_topic(run, 6), run.folder / "handled"
    log, handled = f"kafka://{brokers()}/{topic}", run.stack.enter_context(path.open("ab", buffering=0))

    def confluent(role: str) -> Process:
        return run.start([str(TOOLS / "bin/python"), str(ROOT / "scripts/confluent_client.py"), brokers(), role, topic])

    accepted = serve(run, lambda it: 204 if handled.write(it.body) else 500)
    producer, old = confluent("produce"), confluent("consume")
    run.wait_until(lambda: len(old.lines()) > 50, "the old consumer to run")
    refused = run.consumer(log, topic)
    run.expect(refused.wait() == 1 and "-X partition.assignment.strategy" in refused.errors(), "a remedy")
    sidecar = run.consumer(log, topic, "-X", "partition.assignment.strategy=range")
    run.wait_until(lambda: len(accepted) > 50, "the sidecar to share the group")
    run.expect(old.stop() == 0, "the old consumer to stop")
    run.wait_until(lambda: len({it.key for it in accepted}) == 30, "the sidecar to have all keys")
    old = confluent("consume")
    run.wait_until(lambda: len(old.lines()) > 50, "the old consumer to return")
    run.expect(sidecar.stop() == 0, "the sidecar to stop")
    run.wait_until(lambda: len({int(it) % 30 for it in old.lines()}) == 30, "the old consumer to have all keys")
    producer.stop()
    run.wait_until(lambda: set(path.read_text().split()) == set(producer.lines()), "every record")
    by_key = [sorted(map(int, lines), key=lambda it: it % 30) for lines in (path.read_text().split(), producer.lines())]
    run.expect(by_key[0] == by_key[1], "each record once, in the order of its key")
    print(f"records={len(by_key[0])} by_the_sidecar={len(accepted)}")

    again = shell(run, f"procession consume {log} --subscription {topic}-2 --until-end -X group.protocol=consumer")
    run.expect(again.count("\torder-") == len(by_key[0]), "every record under the new protocol")
    send = f"printf 'k\\norder-1\\n' | procession send {log} --key k"
    run.expect("overtake" not in shell(run, f"{send} -X partitioner=consistent_random"), "no warning")
    run.expect("-X partitioner=consistent_random" in shell(run, send, 1), "a refusal of the partitioner")


def check_logins(run: Run) -> None:
    topic, roots = new_topic(run, 1, "-parked"), variable("PROCESSION_KAFKA_CA")
    log = f"kafka://{variable('PROCESSION_KAFKA_SECURE')}/{topic}"
    properties = [
        "security.protocol=SASL_SSL",
        "sasl.mechanism : SCRAM-SHA-256",
        "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\",
        "    username='writer' \\",
        '    password\\="writer-secret";',
    ]
    (run.folder / "client.properties").write_text("\r\n".join(properties), encoding="utf-16")
    send = f"printf 'k\\n%s\\n' $KEY | procession send {log} --key k --properties client.properties"
    run.expect("certificate" in shell(run, send, 1, KEY="good"), "an unknown certificate to be refused")
    shell(run, send, KEY="good", SSL_CERT_FILE=roots)

    (run.folder / "token.sh").write_text(f"""
        [ ! -e hang ] || sleep 600
        encode() {{ printf "$@" | base64 -w0 | tr +/ -_ | tr -d =; }}
        claims=$(encode '{{"sub":"writer","exp":%d}}' $(($(date +%s) + {TOKEN_LIFETIME_S})))
        echo "$(encode '{{"alg":"none"}}').$claims." | tee -a tokens""")
    accepted = serve(run, lambda it: 204 if it.key == "good" else 422)
    sidecar = run.consumer(log, topic, f"--park={log}-parked", "--oauth-command=sh token.sh", SSL_CERT_FILE=roots)
    run.wait_until(lambda: accepted, "a record")
    # The second time, the producer of the park topic has been idle.
    for key in ("first", "second"):
        time.sleep(3 * TOKEN_LIFETIME_S + 1)
        shell(run, send, KEY=key, SSL_CERT_FILE=roots)
        as_json = """printf '{"access_token":"%s","expires_in":"8"}' $(sh token.sh)"""
        show = f'until procession parked show --log {log}-parked --oauth-command "$TOKEN" {key}; do sleep 1; done'
        shell(run, show, TOKEN=as_json, SSL_CERT_FILE=roots)
    (run.folder / "hang").touch()
    hung = shell(run, f"procession cat {log} --oauth-command 'sh token.sh'", 1)
    run.expect("--oauth-command failed: it did not finish within 10s" in hung, "a timeout")
    run.wait_until(lambda: "did not finish within" in sidecar.errors(), "the sidecar to report the command")
    (run.folder / "hang").unlink()
    shell(run, send, KEY="good", SSL_CERT_FILE=roots)
    run.wait_until(lambda: len(accepted) == 2, "the sidecar to recover")
    tokens = (run.folder / "tokens").read_text().split()
    run.expect(not any(token in sidecar.errors() for token in tokens), "no token in the messages")
    print(f"tokens={len(tokens)}")


def check_sidecar(run: Run) -> None:
    topic = new_topic(run, 4)
    shell(run, f"procession init kafka://{brokers()}/{topic} --subscription {topic} > procession.toml")
    manifest = (ROOT / "ops/sidecar.yml").read_text().replace("localhost:8080", f"127.0.0.1:{run.port}")
    manifest = re.sub(r"kafka:9092/(orders|billing)", f"{brokers()}/{topic}", manifest).replace("/etc/procession/", "")
    [config] = re.findall(r"procession\.toml: \|\n(.*?)^---", manifest, re.MULTILINE | re.DOTALL)
    printed = (run.folder / "procession.toml").read_text()
    run.expect(tomllib.loads(config) == tomllib.loads(printed), "the manifest to have the settings of `init`")
    [listed] = re.findall(r" args:\n((?: +- \S+\n)+)", manifest)
    addresses = [free_address(), free_address()]
    peers = " --admin-peer=".join(addresses)
    options = listed.replace(" - ", " ").replace("billing-peers:9464", peers).replace("=billing", f"={topic}")
    accepted = serve(run, lambda _: 204)
    replicas = [run.start([run.binary, *options.replace("[::]:9464", it).split()]) for it in addresses]
    run.wait_until(lambda: all("partition assigned" in it.errors() for it in replicas), "both to have partitions")
    shell(run, f"(echo k; seq 100) | procession send kafka://{brokers()}/{topic} --key k")
    run.wait_until(lambda: len(accepted) == 100, "every record")
    shell(run, f"procession admin --url {addresses[0]} seek --to earliest --execute")
    run.wait_until(lambda: len(accepted) == 200, "the seek to move every partition")


def check_quota(run: Run) -> None:
    topic = new_topic(run, 4)
    log = f"kafka://{brokers()}/{topic}"
    configure(run, f"--client={topic}", "consumer_byte_rate=100000")
    run.cli("send", log, "--key", "k", given="k,v\n" + "".join(f"{n},{os.urandom(5000).hex()}\n" for n in range(400)))
    accepted = serve(run, lambda _: 204)
    sidecar = run.consumer(log, topic, "--until-end", "-X", f"client.id={topic}")
    run.expect(sidecar.wait() == 0 and len(accepted) == 400, "each record once")
    print(messages := sidecar.errors(), end="")
    run.expect("quota" in messages and "fetch.wait.max.ms" not in messages, "the member to stay, and name the quota")


def check_metadata(run: Run) -> None:
    state = Path(variable("PROCESSION_KAFKA_STATE"))
    settings = state / "node-1/server.properties"
    original = settings.read_text()

    def restart(text: str) -> None:
        settings.write_text(text)
        subprocess.run([ROOT / "scripts/kafka", "restart", "--state", state], check=True)

    run.stack.callback(restart, original)
    restart(original + "\noffset.metadata.max.bytes=1024\n")
    topic = new_topic(run, 1)
    log = f"kafka://{brokers()}/{topic}"
    keys = ["stuck" if byte < 128 else str(byte) for byte in os.urandom(3000)]
    run.cli("send", log, "--key", "k", given="k,n\n" + "".join(f"{key},{n}\n" for n, key in enumerate(keys)))
    accepted = serve(run, lambda it: 422 if it.key == "stuck" else 204)
    (run.folder / "c.toml").write_text('on_exhausted = "block"')
    refused = run.consumer(log, topic, "--config=c.toml")
    run.expect(refused.wait() == 1 and "progress_bytes_max`" in refused.errors(), "a remedy")
    (run.folder / "c.toml").write_text('on_exhausted = "block"\nprogress_bytes_max = 1024')
    accepted.clear()
    sidecar = run.consumer(log, f"{topic}-2", "--config=c.toml")
    run.wait_until(lambda: len(accepted) == len(keys) - keys.count("stuck"), "all other keys")
    sidecar.stop()
    run.expect("offset.metadata.max.bytes" not in sidecar.errors(), "every commit to fit")


if __name__ == "__main__":
    main()
