"""Folders of the repository."""

from pathlib import Path

BENCHES = Path(__file__).resolve().parent.parent
ROOT = BENCHES.parent
KAFKA = BENCHES / "kafka"
TARGET = BENCHES / "target"
DEPLOY = TARGET / "kafka" / "kafka-deploy"
