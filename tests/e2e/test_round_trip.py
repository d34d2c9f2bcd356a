"""Sends and consumes three records, with no environment variables except PATH, to check an installed CLI."""

import re

import pytest
from harness.run import BACKENDS, Run
from harness.servers import unique

LOGIN = [
    "security.protocol=SASL_SSL",
    "sasl.mechanism=SCRAM-SHA-256",
    "sasl.username=writer",
    "sasl.password=writer-secret",
]


@pytest.mark.parametrize("backend", [*BACKENDS, "kafka-tls", "kafka-roots"])
def test_records_return_in_order(run: Run, backend: str) -> None:
    """`kafka-roots` trusts the broker through SSL_CERT_FILE, and then through the system's roots, which needs root."""
    run.environment = {"PATH": "/usr/bin:/bin"}
    cli = [run.binary]
    if backend in BACKENDS:
        log = [run.new_log(backend)]
    else:
        log = [f"kafka://{run.kafka.variable('SECURE')}/{run.kafka.new_topic(1)}", *(f"-X{it}" for it in LOGIN)]
    if backend == "kafka-tls":
        log += ["-X", f"ssl.ca.location={run.kafka.variable('CA')}"]
    elif backend == "kafka-roots":
        roots = run.kafka.variable("CA")
        assert "certificate" in run.cli("cat", *log, code=1).text()
        run.start([*cli, "cat", *log], SSL_CERT_FILE=roots).ended()
        # Only this process sees the mount.
        mount = 'mount --bind -o ro "$0" /etc/ssl/certs/ca-certificates.crt; exec "$@"'
        cli = ["unshare", "--mount", "--propagation", "private", "sh", "-ec", mount, roots, *cli]

    print(run.start([*cli, "--version"]).ended().text(), end="")
    run.start([*cli, "send", *log, "--key", "order"], "order,step\n7,placed\n7,paid\n7,shipped\n").ended()
    # The broker's user `writer` has access to groups with this prefix.
    consumer = run.start([*cli, "consume", *log, "--subscription", unique("open-"), "--until-end"]).ended()
    assert re.findall("placed|paid|shipped", consumer.output.read_text()) == ["placed", "paid", "shipped"]
