"""Builds the product, and installs the other programs and libraries that a test needs."""

import fcntl
import functools
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
PROGRAMS = ROOT / "tests/e2e/programs"
# The virtual environment of scripts/e2e. It also holds what the tests install.
TOOLS = TARGET / "e2e"


def build(*selection: str, profile: str = "dev", tree: Path = ROOT, target: Path = TARGET) -> Path:
    """Builds the CLI and the selected targets, and returns their folder."""
    command = ["cargo", "build", "--quiet", "--bin=procession", f"--profile={profile}", f"--target-dir={target}"]
    subprocess.run([*command, *selection], cwd=tree, check=True)
    return target / ("debug" if profile == "dev" else profile)


@functools.cache
def pip_install(*packages: str) -> None:
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
    with installing():
        subprocess.run([*command, *packages], check=True)


def npm_install(*packages: str) -> None:
    """Each package is NAME@VERSION."""

    def is_installed(package: str) -> bool:
        name, _, version = package.rpartition("@")
        manifest = TOOLS / "node_modules" / name / "package.json"
        return manifest.exists() and f"{json.loads(manifest.read_text())['version']}.".startswith(f"{version}.")

    command = ["npm", "install", "--silent", "--no-audit", "--ignore-scripts", "--prefix", str(TOOLS)]
    with installing():
        if not all(map(is_installed, packages)):
            subprocess.run([*command, *packages], check=True)


def apt_install(program: str, *packages: str) -> None:
    """Installs the packages if the program is missing, which needs root."""
    with installing():
        if not shutil.which(program):
            subprocess.run(["apt-get", "update", "-q"], check=True)
            subprocess.run(["apt-get", "install", "-y", "-q", "--no-install-recommends", *packages], check=True)


def apt_unpack(package: str) -> Path:
    """Returns a folder with the package's files. Unlike an installation, this starts no service."""
    with installing():
        if not (TOOLS / package).exists():
            subprocess.run(["apt-get", "download", "-qq", package], cwd=TOOLS, check=True)
            subprocess.run(["dpkg", "-x", next(TOOLS.glob(f"{package}_*.deb")), TOOLS / package], check=True)
    return TOOLS / package


def maven_install(folder: Path, *artifacts: str) -> Path:
    """Copies each GROUP:NAME:VERSION and its dependencies below `folder`, and returns the folder of the jars."""
    name = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
    dependencies = "".join(f"<dependency>{name.format(*it.split(':'))}</dependency>" for it in artifacts)
    project = f"{name.format('procession', 'e2e', 1)}<dependencies>{dependencies}</dependencies>"
    (folder / "pom.xml").write_text(f"<project><modelVersion>4.0.0</modelVersion>{project}</project>")
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
    subprocess.run(["mvn", "-q", "-B", goal, f"-DoutputDirectory={folder}/jars"], cwd=folder, check=True)
    return folder / "jars"


def java(jars: Path, *arguments: str) -> list[str]:
    """The command for a JVM that starts quickly."""
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{jars}/*", *arguments]


def certify(stem: Path, alternative_name: str) -> tuple[Path, Path]:
    """Writes a new self-signed certificate to STEM.crt and its key to STEM.key, and returns both paths."""
    certificate, key = stem.with_suffix(".crt"), stem.with_suffix(".key")
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={stem.name}"]
    request += ["-addext", f"subjectAltName={alternative_name}", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*request, "-keyout", key, "-out", certificate], capture_output=True, check=True)
    return certificate, key


@contextmanager
def installing() -> Iterator[None]:
    """Tests that run at the same time install one after another."""
    with (TOOLS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
