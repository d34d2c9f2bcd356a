"""Regenerates the figures for tenants and for many lagging keys."""

import re
import subprocess
import sys

from .paths import BENCHES, KAFKA, ROOT, TARGET

PAGE = BENCHES / "scale" / "README.md"
CASES = ("failing-keys", "busy-keys", "noisy-tenant", "many-tenants", "many-tenants-busy")
TABLES = re.compile(r"(?<=<!-- tenants -->\n).*?(?=<!-- end -->)", re.DOTALL)


def regenerate() -> None:
    # This also builds `scale`.
    subprocess.run([sys.executable, KAFKA / "hot_key.py", "--tenants"], check=True)
    command = [f"{ROOT}/scripts/kafka", "run", "--", f"{TARGET}/release/scale", "isolation", *CASES]
    tables = subprocess.check_output(command, encoding="utf-8")
    PAGE.write_text(TABLES.sub(lambda _: f"{tables}\n", PAGE.read_text(encoding="utf-8")), encoding="utf-8")
    print(f"{tables}\nwrote {PAGE}")
