#!/usr/bin/env python3
"""Checks `procession consume --http` with the receivers of docs/http.md, as they are printed there.

    scripts/check-http [--binary CLI] [--kills N] [CHECK...]

    guide        its receivers, npm's CloudEvents SDK and the guide's configuration
    autoscaling  the rule in ops/ with promtool, and its metrics on a running consumer
    file         the permit events through the Python receiver, while it and two consumers are killed and restarted
    postgres     the same, under `scripts/postgres run --`
    kafka        the same, under `scripts/kafka run --`
    tls          trusted and unknown certificates; the CLI needs the feature `http-tls`

The default is the first three. Needs Node.js and Prometheus. Installs the receivers' libraries into the target folder.

Last line: checks=N   Exit code 1 if a check fails.
"""

import base64
import hmac
import json
import os
import random
import re
import ssl
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from kills import PERMITS, ROOT, TARGET, compare, new_parser, permit_events, seeded, variable
from receivers import Process, Run, block, install

# It refuses attribute names that the specification does not allow.
SDK_RECEIVER = """
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { HTTP } from "cloudevents";

createServer(async (request, response) => {
  const parsed = HTTP.toEvent({ headers: request.headers, body: await text(request) });
  for (const event of [parsed].flat()) {
    event.validate();
    const key = Array.isArray(parsed) ? event.partitionkey : decodeURIComponent(event.partitionkey);
    console.log(event.id, key, JSON.stringify(event.data));
  }
  if (!Array.isArray(parsed)) return response.writeHead(204).end();
  response.end(JSON.stringify({ statuses: parsed.map(({ recordid }) => ({ recordid, status: 200 })) }));
}).listen(process.env.PORT, "127.0.0.1");
"""

ORDERS = [("17", "placed"), ("bücher 18%", "placed"), ("17", "paid")]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--binary", type=Path, help="the CLI; by default, a debug build")
    parser.add_argument("--kills", type=int, default=4, help="for each log (default: 4)")
    parser.add_argument("checks", nargs="*", metavar="CHECK", default=["guide", "autoscaling", "file"])
    args = parser.parse_args()
    rng = seeded(args.seed)
    checks: dict[str, Callable[[Run], None]] = {
        "guide": check_guide,
        "autoscaling": check_autoscaling,
        "tls": check_tls,
        "file": lambda run: check_kills(run, "permits", args.kills, rng),
        "postgres": lambda run: check_kills(run, postgres_log(), args.kills, rng),
        "kafka": lambda run: check_kills(run, kafka_log(run), args.kills, rng),
    }
    if unknown := set(args.checks) - checks.keys():
        parser.error(f"no such check: {', '.join(sorted(unknown))}")
    binary = str(args.binary.resolve() if args.binary else build(args.checks))
    install()
    for name in args.checks:
        started = time.monotonic()
        with ExitStack() as stack:
            checks[name](Run(binary, stack))
        print(f"{name}: ok in {time.monotonic() - started:.0f} s", flush=True)
    print(f"checks={len(args.checks)}")


def build(checks: list[str]) -> Path:
    needs = {"tls": "http-tls", "postgres": "postgres", "kafka": "kafka"}
    features = ",".join(["cli", *(needs[check] for check in checks if check in needs)])
    subprocess.run(["cargo", "build", "--quiet", "--bin", "procession", "--features", features], cwd=ROOT, check=True)
    return TARGET / "debug/procession"


def send_orders(run: Run) -> None:
    rows = "".join(f"{order},{step}\n" for order, step in ORDERS)
    run.cli("send", "orders", "--key", "order", given=f"order,step\n{rows}")


def check_guide(run: Run) -> None:
    send_orders(run)
    printed = subprocess.check_output([run.binary, "init", "orders", "--subscription=guide"], cwd=run.folder, text=True)
    (run.folder / "guide.toml").write_text(printed + block("toml"))
    secret, other = (f"whsec_{base64.b64encode(os.urandom(32)).decode()}" for _ in range(2))

    def deliver(receiver: Process, name: str, *options: str, **environment: str) -> None:
        run.expect(run.consumer("orders", name, "--until-end", *options, **environment).wait() == 0, f"{name} to end")
        run.wait_until(lambda: len(receiver.lines()) >= len(ORDERS), f"the output of {name}")
        found = [(m[1], m[2]) for line in receiver.lines() if (m := re.match(r'\S+ (.*?) \S*{.*"step":"(\w+)"', line))]
        run.expect(compare(ORDERS, found) == (0, 0, 0), f"{ORDERS} from {name}, but got {receiver.lines()}")

    def request(token: str, record: str) -> dict[str, str]:
        attributes = {"specversion": "1.0", "id": record, "recorduid": record, "source": "check", "type": "check"}
        attributes |= {"fencingscope": "0", "partitionkey": "late", "fencingtoken": token}
        return {f"ce-{name}": value for name, value in attributes.items()} | signed(secret, record, b"\xffnot JSON")

    def refuses_stale_requests(receiver: Process) -> None:
        statuses = [run.post(request(token, f"id-{token}"), b"\xffnot JSON") for token in ("2", "1", "3")]
        run.expect(statuses == [204, 409, 204], f"a stale request to be refused, but got {statuses}")
        run.wait_until(lambda: any(line.startswith("id-3") for line in receiver.lines()), "the last request")
        run.expect(not any(line.startswith("id-1") for line in receiver.lines()), "a stale request to have no effect")
        receiver.kill()

    python = run.receiver("receiver.py", block("python"))
    deliver(python, "python", "--config", "guide.toml")
    second = run.consumer("orders", "second", "--until-end", "--attempts", "1", "--concurrency", "1")
    run.expect(second.wait() == 0, "the tokens of another subscription to be accepted")
    refuses_stale_requests(python)

    node = run.receiver("receiver.mjs", block("js", "Webhook"), PROCESSION_HTTP_SECRET=secret)
    wrong = run.consumer("orders", "node", "--park", "parked", "--attempts", "1", PROCESSION_HTTP_SECRET=other)
    run.wait_until(lambda: "401" in wrong.errors(), "a wrong signature to be refused")
    run.expect(wrong.stop() == 0 and not node.lines(), "a wrong signature to have no effect")
    deliver(node, "node", PROCESSION_HTTP_SECRET=f"{other} {secret}")
    refuses_stale_requests(node)

    for name, options in (("sdk", []), ("sdk-batches", ["--http-batch", "100"])):
        sdk = run.receiver("sdk.mjs", SDK_RECEIVER)
        deliver(sdk, name, "--timeout", "1m", *options)
        sdk.kill()

    express = run.receiver("batches.mjs", block("js", "express"))
    run.cli("send", "documents", "--key", "order", given=f"order,step\n1,{'x' * 200 * 1024}\n")
    documents = run.consumer("documents", "express", "--until-end", "--http-batch", "100")
    run.expect(documents.wait() == 0, "the guide's receiver to accept a record of 200 KiB")
    express.kill()

    before, limit, after = block("js", "express").partition(', limit: "8mb"')
    run.expect(limit, "the guide's receiver to set a limit of 8mb")
    express = run.receiver("batches.mjs", before + after)
    deliver(express, "express", "--http-batch", "100")
    rows = "".join(f"{order},placed\n" for order in range(100, 400))
    run.cli("send", "orders", "--key", "order", given=f"order,step\n{rows}19,\n")
    large = run.consumer("orders", "express", "--until-end", "--http-batch", "300", "--park", "parked")
    run.expect(large.wait() == 0 and "records parked: 1;" in large.errors(), "the order without a step to be parked")
    run.expect("smaller parts" not in large.errors(), "full batches to fit the default limit of Express")
    run.expect(len(express.lines()) == len(ORDERS) + 300, "every other order")


def signed(secret: str, record: str, body: bytes) -> dict[str, str]:
    now = str(int(time.time()))
    mac = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), f"{record}.{now}.".encode() + body, "sha256")
    return {"webhook-id": record, "webhook-timestamp": now, "webhook-signature": f"v1,{base64.b64encode(mac).decode()}"}


def check_autoscaling(run: Run) -> None:
    subprocess.run(["promtool", "test", "rules", ROOT / "ops/autoscaling.test.yml"], check=True)
    rules, manifest = ((ROOT / "ops" / name).read_text() for name in ("autoscaling.yml", "sidecar.yml"))
    [*_, recorded] = re.findall(r"- record: (\S+)", rules)
    run.expect(f"query: {recorded}{{" in manifest, f"the manifest to query {recorded}")

    # The manifest's configuration and options, with folders for its topics.
    [config] = re.findall(r"procession\.toml: \|\n(.*?)^---", manifest, re.MULTILINE | re.DOTALL)
    (run.folder / "sidecar.toml").write_text(config.replace("kafka://kafka:9092/", ""))
    send_orders(run)
    run.receiver("receiver.py", block("python"))
    consumer = run.consumer("orders", "billing", "--config=sidecar.toml", "--admin=127.0.0.1:0", "--log-format=json")
    run.wait_until(lambda: "partition assigned" in consumer.errors(), "the consumer to start")
    [admin] = re.findall(r"admin: (http://[\d.:]+)", consumer.errors())
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def is_served(name: str, label: str) -> bool:
        with opener.open(f"{admin}/metrics") as response:
            lines = [line for line in response.read().decode().splitlines() if line.startswith(f"{name}{{")]
        return any(label in line and 'messaging_consumer_group_name="billing"' in line for line in lines)

    series = re.findall(r"\b(procession_\w+)(?:\{(.*?)\})?", rules)
    run.wait_until(lambda: all(is_served(name, label) for name, label in series), f"the metrics {series}")


def check_tls(run: Run) -> None:
    contexts = {name: certified(run.folder / name) for name in ("trusted", "unknown")}
    current, bodies = ["unknown"], list[bytes]()

    class Handler(BaseHTTPRequestHandler):
        def setup(self) -> None:
            self.request = contexts[current[0]].wrap_socket(self.request, server_side=True)
            super().setup()

        def do_POST(self) -> None:
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response_only(204)
            self.end_headers()

    send_orders(run)
    with serving(run.port, Handler):
        options = ["--park", "parked", "--attempts", "1"]
        consumer = run.consumer("orders", "s", *options, scheme="https", SSL_CERT_FILE="trusted.crt", SSL_CERT_DIR="")
        run.wait_until(lambda: re.search("waiting for .*certificate", consumer.errors()), "a refused certificate")
        run.expect(not bodies, "no request to an unknown server")
        current[0] = "trusted"
        run.wait_until(lambda: len(bodies) == len(ORDERS), "the records")
        current[0] = "unknown"
        send_orders(run)
        run.wait_until(lambda: re.search("circuit breaker.*certificate", consumer.errors()), "an outage")
        run.expect(len(bodies) == len(ORDERS), "no request to an unknown server")
        current[0] = "trusted"
        run.wait_until(lambda: len(bodies) == 2 * len(ORDERS), "the records after the outage")
        run.expect(consumer.stop() == 0 and "parked" not in consumer.errors(), "that nothing is parked")


def certified(stem: Path) -> ssl.SSLContext:
    """Writes a new self-signed certificate to STEM.crt."""
    key, certificate = stem.with_suffix(".key"), stem.with_suffix(".crt")
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={stem.name}"]
    request += ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*request, "-keyout", key, "-out", certificate], capture_output=True, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


@contextmanager
def serving(port: int, handler: type[BaseHTTPRequestHandler]) -> Iterator[None]:
    class Server(ThreadingHTTPServer):
        def handle_error(self, request: object, client_address: object) -> None:
            """Failed handshakes are expected."""

    with Server(("127.0.0.1", port), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


def postgres_log() -> str:
    return f"{variable('PROCESSION_POSTGRES')}?log=permits-{os.urandom(4).hex()}"


def kafka_log(run: Run) -> str:
    brokers, topic = variable("PROCESSION_KAFKA"), f"permits-{os.urandom(4).hex()}"
    run.kafka(brokers, "create", "4", topic)
    return f"kafka://{brokers}/{topic}"


def check_kills(run: Run, log: str, kills: int, rng: random.Random) -> None:
    events = permit_events(PERMITS)
    run.cli("send", log, "--file", str(PERMITS), "--key", "case")
    # The rate keeps the consumers from finishing between two kills. Under the default policy, a failed record ends one.
    (run.folder / "kills.toml").write_text("turns_per_second = 1000\n")
    options = ["--config", "kills.toml", "-X", "session.timeout.ms=4000", "-X", "heartbeat.interval.ms=500"]
    name = f"archive-{os.urandom(4).hex()}"
    receiver = run.receiver("receiver.py", block("python"))
    consumers = [run.consumer(log, name, *options) for _ in range(2)]

    def wait_for(count: int) -> None:
        def has_reached() -> bool:
            run.expect(all(it.is_running() for it in (receiver, *consumers)), "all processes to keep running")
            return any(int(found) >= count for (found,) in run.query("SELECT count(*) FROM events"))

        run.wait_until(has_reached, f"{count} events")

    for number, count in enumerate(sorted(rng.sample(range(100, len(events) * 4 // 5), kills))):
        wait_for(count)
        victims = [[receiver], [rng.choice(consumers)], consumers, [receiver, *consumers]][number % 4]
        for victim in victims:
            victim.kill()
        time.sleep(rng.uniform(0, 1))
        for victim in victims:
            victim.start()
    wait_for(len(events))
    for consumer in consumers:
        consumer.stop()
    # Any record that is still uncommitted repeats now.
    run.expect(run.consumer(log, name, "--until-end", *options).wait() == 0, "the subscription to reach the end")

    # The receiver keeps one row per id, so a repeat with another id is a surplus row.
    rows = [(key, json.loads(data)) for key, data in run.query("SELECT key, data FROM events ORDER BY rowid")]
    lost, surplus, reordered = compare(events, [(key, row["activity"], row["timestamp"]) for key, row in rows])
    repeats = len(receiver.lines()) - len(events)
    print(f"events={len(events)} kills={kills} repeats={repeats} lost={lost} new_ids={surplus} reordered={reordered}")
    run.expect((lost, surplus, reordered) == (0, 0, 0), "every event once and in order")
    run.expect(repeats > 0 or kills < 4, "the kills to cause repeats")


if __name__ == "__main__":
    main()
