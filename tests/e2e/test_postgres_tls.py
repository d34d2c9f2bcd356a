"""TLS between the CLI and PostgreSQL."""

import os
from pathlib import Path

import pytest
from harness.run import Run
from harness.tools import certify


@pytest.mark.tls
def test_only_a_trusted_certificate_is_accepted(run: Run) -> None:
    postgres = run.private_postgres()
    data = Path(postgres.variable("STATE"), "home/data")
    certificate, key = certify(data / "server", "DNS:localhost")
    os.chown(key, data.stat().st_uid, data.stat().st_gid)
    postgres.psql("ALTER SYSTEM SET ssl = on")
    postgres.control("restart")

    unknown = postgres.log("orders").replace("127.0.0.1", "localhost") + "&sslmode=verify-full"
    trusted = f"{unknown}&sslrootcert={certificate}"
    run.cli("send", trusted, "--key", "order", given="order,step\na,paid\n")
    assert "paid" in run.cli("cat", trusted).output.read_text()
    refused = run.start([run.binary, "cat", unknown])
    assert refused.wait() != 0 and "certificate" in refused.text()
