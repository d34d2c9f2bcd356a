"""`procession consume --http` with the receivers of docs/http.md, as they are printed there."""

import base64
import hmac
import json
import os
import random
import re
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness.effects import PERMITS, compare, permit_events
from harness.guides import HTTP_GUIDE, Guide
from harness.processes import Process, wait_until
from harness.run import Run
from harness.servers import unique
from harness.tools import ROOT, certify, npm_install
from harness.web import fetch, serving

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

KILLS = 20
ORDERS = [("17", "placed"), ("bücher 18%", "placed"), ("17", "paid")]


def send_orders(run: Run) -> None:
    rows = "".join(f"{order},{step}\n" for order, step in ORDERS)
    run.cli("send", "orders", "--key", "order", given=f"order,step\n{rows}")


@pytest.mark.ci
def test_the_receivers_of_the_guide_get_each_record(run: Run) -> None:
    send_orders(run)
    printed = run.cli("init", "orders", "--subscription=guide").output.read_text()
    (run.folder / "guide.toml").write_text(printed + HTTP_GUIDE.block("toml"))
    secret, other = (f"whsec_{base64.b64encode(os.urandom(32)).decode()}" for _ in range(2))

    def deliver(receiver: Process, name: str, *options: str, **environment: str) -> None:
        assert run.consumer("orders", name, "--until-end", *options, **environment).wait() == 0, (
            f"expected {name} to end"
        )
        wait_until(lambda: len(receiver.lines()) >= len(ORDERS), f"the output of {name}")
        found = [(m[1], m[2]) for line in receiver.lines() if (m := re.match(r'\S+ (.*?) \S*{.*"step":"(\w+)"', line))]
        assert compare(ORDERS, found) == (0, 0, 0), f"expected {ORDERS} from {name}, but got {receiver.lines()}"

    def request(token: str, record: str) -> dict[str, str]:
        attributes = {"specversion": "1.0", "id": record, "recorduid": record, "source": "check", "type": "check"}
        attributes |= {"fencingscope": "0", "partitionkey": "late", "fencingtoken": token}
        return {f"ce-{name}": value for name, value in attributes.items()} | signed(secret, record, b"\xffnot JSON")

    def refuses_stale_requests(receiver: Process) -> None:
        requests = [request(token, f"id-{token}") for token in ("2", "1", "3")]
        statuses = [fetch(f"127.0.0.1:{run.port}", "/orders", b"\xffnot JSON", it).status for it in requests]
        assert statuses == [204, 409, 204], f"expected a stale request to be refused, but got {statuses}"
        wait_until(lambda: any(line.startswith("id-3") for line in receiver.lines()), "the last request")
        assert not any(line.startswith("id-1") for line in receiver.lines()), (
            "expected a stale request to have no effect"
        )
        receiver.kill()

    python = run.python_receiver()
    deliver(python, "python", "--config", "guide.toml")
    second = run.consumer("orders", "second", "--until-end", "--attempts", "1", "--concurrency", "1")
    assert second.wait() == 0, "expected the tokens of another subscription to be accepted"
    refuses_stale_requests(python)

    node = run.node_receiver("receiver.mjs", HTTP_GUIDE.block("js", "Webhook"), PROCESSION_HTTP_SECRET=secret)
    wrong = run.consumer("orders", "node", "--park", "parked", "--attempts", "1", PROCESSION_HTTP_SECRET=other)
    wait_until(lambda: "401" in wrong.errors(), "a wrong signature to be refused")
    assert wrong.stop() == 0 and not node.lines(), "expected a wrong signature to have no effect"
    deliver(node, "node", PROCESSION_HTTP_SECRET=f"{other} {secret}")
    refuses_stale_requests(node)

    npm_install("cloudevents@10.0.0")
    for name, options in (("sdk", []), ("sdk-batches", ["--http-batch", "100"])):
        sdk = run.node_receiver("sdk.mjs", SDK_RECEIVER)
        deliver(sdk, name, "--timeout", "1m", *options)
        sdk.kill()

    express = run.node_receiver("batches.mjs", HTTP_GUIDE.block("js", "express"))
    run.cli("send", "documents", "--key", "order", given=f"order,step\n1,{'x' * 200 * 1024}\n")
    documents = run.consumer("documents", "express", "--until-end", "--http-batch", "100")
    assert documents.wait() == 0, "expected the guide's receiver to accept a record of 200 KiB"
    express.kill()

    before, limit, after = HTTP_GUIDE.block("js", "express").partition(', limit: "8mb"')
    assert limit, "expected the guide's receiver to set a limit of 8mb"
    express = run.node_receiver("batches.mjs", before + after)
    deliver(express, "express", "--http-batch", "100")
    rows = "".join(f"{order},placed\n" for order in range(100, 400))
    run.cli("send", "orders", "--key", "order", given=f"order,step\n{rows}19,\n")
    large = run.consumer("orders", "express", "--until-end", "--http-batch", "300", "--park", "parked")
    assert large.wait() == 3 and "records parked: 1;" in large.errors(), (
        "expected the order without a step to be parked"
    )
    assert "smaller parts" not in large.errors(), "expected full batches to fit the default limit of Express"
    assert len(express.lines()) == len(ORDERS) + 300, "expected every other order"


@pytest.mark.ci
def test_the_slow_receiver_runs_keys_together_and_stores_only_current_results(run: Run) -> None:
    # Its work lasts until the test creates a file with the name of the body.
    before, sleep, after = Guide.read("slow-handlers").block("python").partition("time.sleep(2)")
    assert sleep, "expected the guide's receiver to sleep"
    gate = "os.write(1, body + b'\\n')\n    while not os.path.exists(body): time.sleep(0.01)"
    (run.folder / "slow.py").write_text(before + gate + after)
    receiver = run.start([sys.executable, "slow.py"])

    run.cli("send", "orders", "--key", "order", given="order\n" + "".join(f"{order}\n" for order in range(8)))
    printed = run.cli("init", "orders", "--subscription=s", "--timeout=8m").output.read_text()
    (run.folder / "slow.toml").write_text(printed)
    consumer = run.consumer("orders", "s", "--until-end", "--config=slow.toml")
    wait_until(lambda: len(receiver.lines()) == 8, "eight keys to run together")
    for body in receiver.lines():
        (run.folder / body).touch()
    assert consumer.wait() == 0 and len(run.query("SELECT * FROM results")) == 8

    def post(key: str, token: str, record: str, body: str) -> int:
        attributes = {"fencingscope": "0", "partitionkey": key, "fencingtoken": token, "recorduid": record}
        headers = {f"ce-{name}": value for name, value in attributes.items()}
        return fetch(f"127.0.0.1:{run.port}", "/orders", body.encode(), headers).status

    (run.folder / "quick").touch()
    with ThreadPoolExecutor() as pool:
        handed_over, stale = (pool.submit(post, key, "1", key, f"slow-{key}") for key in "ab")
        wait_until(lambda: len(receiver.lines()) == 10, "both slow requests")
        retried = post("b", "2", "b", "quick")
        for key in "ab":
            (run.folder / f"slow-{key}").touch()
    assert (handed_over.result(), stale.result(), retried) == (204, 409, 204), "expected tokens to count per key"
    assert [post("b", "3", "b", "quick"), post("b", "2", "late", "quick")] == [204, 409]
    assert len(receiver.lines()) == 11, "expected no work for a repeat or a stale request"
    results = run.query("SELECT id, result FROM results WHERE key IN ('a', 'b') ORDER BY id")
    assert results == [("a", b"SLOW-A"), ("b", b"QUICK")]


def signed(secret: str, record: str, body: bytes) -> dict[str, str]:
    now = str(int(time.time()))
    mac = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), f"{record}.{now}.".encode() + body, "sha256")
    return {"webhook-id": record, "webhook-timestamp": now, "webhook-signature": f"v1,{base64.b64encode(mac).decode()}"}


@pytest.mark.ci
def test_the_autoscaling_rule_finds_its_metrics(run: Run) -> None:
    subprocess.run(["promtool", "test", "rules", ROOT / "ops/autoscaling.test.yml"], check=True)
    rules, manifest = ((ROOT / "ops" / name).read_text() for name in ("autoscaling.yml", "sidecar.yml"))
    [*_, recorded] = re.findall(r"- record: (\S+)", rules)
    assert f"query: {recorded}{{" in manifest, f"expected the manifest to query {recorded}"

    assert "requests: {memory: 256Mi}" in manifest, "expected a memory request above the consumer's peak"

    # The manifest's configuration and options, on a file log.
    [config] = re.findall(r"procession\.toml: \|\n(.*?)^---", manifest, re.MULTILINE | re.DOTALL)
    (run.folder / "sidecar.toml").write_text(config)
    send_orders(run)
    run.python_receiver()
    consumer = run.consumer("orders", "billing", "--config=sidecar.toml", "--admin=127.0.0.1:0", "--log-format=json")
    wait_until(lambda: "partition assigned" in consumer.errors(), "the consumer to start")
    [admin] = re.findall(r"admin: http://([\d.:]+)", consumer.errors())

    def is_served(name: str, label: str) -> bool:
        metrics = fetch(admin, "/metrics")
        assert metrics.status == 200
        lines = [line for line in metrics.text.splitlines() if line.startswith(f"{name}{{")]
        return any(label in line and 'messaging_consumer_group_name="billing"' in line for line in lines)

    series = re.findall(r"\b(procession_\w+)(?:\{(.*?)\})?", rules)
    wait_until(lambda: all(is_served(name, label) for name, label in series), f"the metrics {series}")


@pytest.mark.tls
def test_only_a_trusted_server_gets_records(run: Run) -> None:
    contexts = {name: certified(run.folder / name) for name in ("trusted", "unknown")}
    current = "unknown"
    send_orders(run)
    with serving(run.port, tls=lambda: contexts[current]) as accepted:
        options = ["--park", "parked", "--attempts", "1"]
        consumer = run.consumer("orders", "s", *options, scheme="https", SSL_CERT_FILE="trusted.crt", SSL_CERT_DIR="")
        wait_until(lambda: re.search("waiting for .*certificate", consumer.errors()), "a refused certificate")
        assert "set SSL_CERT_FILE" in consumer.errors(), "expected a remedy for the unknown CA"
        assert not accepted, "expected no request to an unknown server"
        current = "trusted"
        wait_until(lambda: len(accepted) == len(ORDERS), "the records")
        current = "unknown"
        send_orders(run)
        wait_until(lambda: re.search("circuit breaker.*certificate", consumer.errors()), "an outage")
        assert len(accepted) == len(ORDERS), "expected no request to an unknown server"
        current = "trusted"
        wait_until(lambda: len(accepted) == 2 * len(ORDERS), "the records after the outage")
        assert consumer.stop() == 0 and "parked" not in consumer.errors(), "expected that nothing is parked"


def certified(stem: Path) -> ssl.SSLContext:
    """Writes a new self-signed certificate to STEM.crt."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certify(stem, "IP:127.0.0.1"))
    return context


@pytest.mark.parametrize("backend", [pytest.param("file", marks=pytest.mark.ci), "postgres", "kafka"])
def test_kills_lose_and_reorder_nothing(run: Run, backend: str, kills: int, rng: random.Random) -> None:
    """The permit events go through the Python receiver, while it and two consumers are killed and restarted."""
    log, events = run.new_log(backend), permit_events()
    run.cli("send", log, "--file", str(PERMITS), "--key", "case")
    # The rate keeps the consumers from finishing between two kills. A record that exhausts its retries ends one.
    (run.folder / "kills.toml").write_text('turns_per_second = 1000\non_exhausted = "stop"\nretry_attempts = 8\n')
    options = ["--config", "kills.toml", "-X", "session.timeout.ms=4000", "-X", "heartbeat.interval.ms=500"]
    name = unique("archive-")
    receiver = run.python_receiver()
    consumers = [run.consumer(log, name, *options) for _ in range(2)]

    def wait_for(count: int) -> None:
        def has_reached() -> bool:
            assert all(it.is_running() for it in (receiver, *consumers)), "expected all processes to keep running"
            return any(int(found) >= count for (found,) in run.query("SELECT count(*) FROM events"))

        wait_until(has_reached, f"{count} events")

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
    assert run.consumer(log, name, "--until-end", *options).wait() == 0, "expected the subscription to reach the end"

    # The receiver keeps one row per id, so a repeat with another id is a surplus row.
    rows = [(key, json.loads(data)) for key, data in run.query("SELECT key, data FROM events ORDER BY rowid")]
    lost, surplus, reordered = compare(events, [(key, row["activity"], row["timestamp"]) for key, row in rows])
    repeats = len(receiver.lines()) - len(events)
    print(f"events={len(events)} kills={kills} repeats={repeats} lost={lost} new_ids={surplus} reordered={reordered}")
    assert (lost, surplus, reordered) == (0, 0, 0), "expected every event once and in order"
    assert repeats > 0 or kills < 4, "expected the kills to cause repeats"
