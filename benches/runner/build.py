"""Builds the programs that the selected cases need."""

import shutil
import subprocess
import sys
from pathlib import Path

from .cases import (
    BASELINE,
    BENCHMARKS,
    CLI,
    HTTP_BENCH,
    POSTGRES_BENCH,
    SHARING_BENCH,
    SQL_BENCH,
    Case,
    KafkaCase,
    LocalCase,
    PostgresCase,
)
from .paths import BENCHES, KAFKA, ROOT, TARGET
from .results import BenchmarkError

BASELINE_BENCHMARKS = f"{BENCHMARKS}-{BASELINE}"
BASELINE_SOURCE = TARGET / BASELINE

# The workspace and the binary of each program. Two of them share one build of librdkafka.
PROGRAMS = {
    **{name: (BENCHES, name) for name in (BENCHMARKS, POSTGRES_BENCH, SQL_BENCH, SHARING_BENCH, HTTP_BENCH)},
    CLI: (ROOT, CLI),
    BASELINE_BENCHMARKS: (BASELINE_SOURCE / "benches", BENCHMARKS),
    "pcbench": (KAFKA / "procession", "pcbench"),
    "kafka-arm": (KAFKA / "procession", "kafka-arm"),
    "prosody-arm": (KAFKA / "prosody", "prosody-arm"),
}


def prepare(cases: list[Case], peers: bool, prebuilt: Path | None) -> Path:
    """Returns a folder that has every Rust program that the cases need."""
    kafka = [case for case in cases if isinstance(case, KafkaCase)]
    variants = [variant for case in cases if isinstance(case, LocalCase) for variant in case.variants]
    arms = {arm for case in kafka for arm in case.peers if peers}
    needed = {case.program for case in cases if isinstance(case, LocalCase | PostgresCase)}
    needed |= {BASELINE_BENCHMARKS for variant in variants if variant.baseline}
    needed |= {CLI} if HTTP_BENCH in needed else set()
    needed |= {"pcbench", "kafka-arm"} if kafka else set()
    needed |= {"prosody-arm"} if "prosody" in arms else set()
    tools = ["java", "mvn", "time"] if kafka else []
    tools += ["protoc"] if "prosody-arm" in needed and not prebuilt else []
    if missing := [tool for tool in tools if not shutil.which(tool)]:
        raise BenchmarkError(f"install {', '.join(missing)}; see benches/kafka/README.md")

    folder = prebuilt.resolve() if prebuilt else TARGET / "bin"
    for name in sorted(needed):
        if not prebuilt:
            build(name, needed, folder)
        elif not (folder / name).is_file():
            raise BenchmarkError(f"{folder} has no {name}; add it, or leave out --bin-dir to build it")
    if any(arm.startswith("pc-") for arm in arms):
        maven = ["mvn", "-q", "-B", "compile", "dependency:copy-dependencies"]
        maven += ["-DoutputDirectory=libs", "-DincludeScope=runtime"]
        subprocess.run(maven, cwd=KAFKA / "java", stdout=sys.stderr, check=True)
    return folder


def build(name: str, needed: set[str], folder: Path) -> None:
    workspace, binary = PROGRAMS[name]
    if name == BASELINE_BENCHMARKS:
        unpack_baseline()
    # Selecting the packages together gives their dependencies the same features, so those are built once.
    packages = ["-p", "kafka-arm", "-p", "pcbench"] if workspace == KAFKA / "procession" else []
    packages += [f"-p{other}" for other in needed if PROGRAMS[other][0] == workspace == BENCHES]
    packages += ["-p", CLI, "--features", "cli"] if name == CLI else []
    cargo = ["cargo", "build", "--release", *packages, "--bin", binary, "--target-dir", "target"]
    subprocess.run(cargo, cwd=workspace, check=True)
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(workspace / "target" / "release" / binary, folder / name)


def unpack_baseline() -> None:
    """The files get the commit's time, so unpacking them again causes no rebuild."""
    archive = subprocess.run(["git", "archive", BASELINE], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode != 0:
        raise BenchmarkError(f"cannot read commit {BASELINE}; use a clone with the full history")
    BASELINE_SOURCE.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], cwd=BASELINE_SOURCE, input=archive.stdout, check=True)
