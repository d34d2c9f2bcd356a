"""Builds and runs the benchmarks, and regenerates their tables and CSV file.

The main cases (*) write benches/results.csv and benches/README.md. Those named *-plot write a plot, and the
others only print their figures. A case is replaced as a whole, so that it never mixes runs.
"""

import argparse
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from fnmatch import fnmatchcase
from pathlib import Path

from . import build, headlines, reports, results, tables
from .cases import CASES, COMPARED, MAIN, Case, DeployCase, KafkaCase
from .execute import Broker, Settings, measure
from .paths import BENCHES, DEPLOY, ROOT, TARGET
from .reports import REPORTS, Report
from .results import BenchmarkError, Origin, Sample

RUNS_MIN = 5
EVERY_CASE: list[Case | Report] = [*CASES, *REPORTS]


def main() -> None:
    args = parse_arguments()
    # Lets the broker be stopped on SIGTERM as on Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run(args)
    except (BenchmarkError, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"benches/run: {error}")
    except KeyboardInterrupt:
        sys.exit("benches/run: interrupted; the finished cases are saved")


def parse_arguments() -> argparse.Namespace:
    listing = "\n".join(f"{'*' if case.name in MAIN else ' '} {case.name:20}{case.title}" for case in EVERY_CASE)
    parser = argparse.ArgumentParser(
        prog="benches/run",
        description=__doc__,
        epilog=f"cases:\n{listing}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("cases", nargs="*", metavar="CASE", help="a case, or a pattern such as 'kafka-*' (default: the main cases)")
    add("--peers", action="store_true", help="also measure the Kafka peers, which takes much longer")
    add("--skip", action="append", default=[], metavar="ARM", help="leave out this Kafka arm, and delete its figures")
    add("--print-only", action="store_true", help="do not change results.csv or its tables")
    add("--compare", type=Path, metavar="PROGRAM", help="also run this build of kafka-arm; its figures are only printed")
    add("--tenants", action="store_true", help="the same as the pattern 'tenants*'")
    add("--runs", type=int, help=f"runs of each contender (default and minimum: {RUNS_MIN})")
    add("--redraw", action="store_true", help="only regenerate the tables from the CSV file")
    add("--bin-dir", type=Path, help="use the Rust programs in this folder instead of building them")
    add("--smoke", action="store_true", help="one tiny run; writes only to benches/target/smoke")
    args = parser.parse_args()
    if args.runs is None:
        args.runs = 1 if args.smoke else RUNS_MIN
    if args.runs < (1 if args.smoke else RUNS_MIN):
        parser.error(f"--runs must be at least {RUNS_MIN}, or 1 with --smoke")
    args.cases += ["tenants*"] if args.tenants else []
    if args.redraw and args.cases:
        parser.error("--redraw draws every case; remove the case names")
    return args


def run(args: argparse.Namespace) -> None:
    output = Output(TARGET / "smoke" if args.smoke else ROOT)
    samples = results.read(output.data)
    output.draw(samples)
    if args.redraw:
        return

    selected = select(args.cases, args.smoke)
    cases = [case for case in selected if isinstance(case, Case)]
    folder, compared = (args.bin_dir or TARGET / "bin").resolve(), args.compare and args.compare.resolve()
    settings = Settings(folder, args.runs, args.peers, args.smoke, tuple(args.skip), compared)
    if not args.print_only and not args.smoke:
        refuse_mixed_runs(cases, settings, samples)
    build.prepare(cases, settings, is_prebuilt=bool(args.bin_dir))
    reports.prepare([case for case in selected if isinstance(case, Report)])
    failed, begun, origin = [], time.monotonic(), Origin.current()
    with ExitStack() as stack:
        broker = None
        for case in selected:
            # Kafka cases come after the others, so the broker does not disturb those. A report starts its own.
            if isinstance(case, KafkaCase) and broker is None:
                broker = stack.enter_context(Broker())
            print(f"[{time.monotonic() - begun:4.0f} s] {case.name}: {case.title}", flush=True)
            try:
                if isinstance(case, Report):
                    stack.close()
                    case.run(origin)
                    continue
                measured = measure(case, settings, broker, origin)
            except (BenchmarkError, subprocess.CalledProcessError) as error:
                print(f"{case.name} failed: {error}", file=sys.stderr)
                failed.append(case.name)
                continue
            print(f"\n{tables.details([case], measured)}\n", flush=True)
            if args.print_only or case.name not in MAIN:
                continue
            samples = [s for s in samples if s.case != case.name]
            samples += [s for s in measured if s.contender != COMPARED]
            results.write(output.data, samples)
            output.draw(samples)
            if isinstance(case, DeployCase):
                shutil.copy(DEPLOY / "deploy.svg", output.page.parent)
    print(f"Measured in {time.monotonic() - begun:.0f} s. See {output.page}")
    if failed:
        raise BenchmarkError(f"these cases failed and keep their stored figures: {' '.join(failed)}")


def refuse_mixed_runs(cases: list[Case], settings: Settings, stored: list[Sample]) -> None:
    """A machine's speed changes from day to day, so new figures cannot stand beside stored ones."""
    for case in cases:
        if isinstance(case, KafkaCase):
            peers = {s.contender for s in stored if s.case == case.name and s.contender in case.peers}
            if old := sorted(peers - {*settings.arms(case), *settings.skipped}):
                raise BenchmarkError(
                    f"{case.name} would mix this run with the stored figures of {', '.join(old)}; "
                    "measure them too with --peers, delete them with --skip ARM, or use --print-only"
                )


def select(patterns: list[str], smoke: bool) -> list[Case | Report]:
    # Reports have no tiny runs.
    available = [case for case in EVERY_CASE if not (smoke and isinstance(case, Report))]
    for pattern in patterns:
        if not any(fnmatchcase(case.name, pattern) for case in available):
            raise BenchmarkError(f"no case {pattern}{' with --smoke' if smoke else ''}; see --help")
    patterns = patterns or MAIN
    return [case for case in available if any(fnmatchcase(case.name, pattern) for pattern in patterns)]


class Output:
    """The generated files, below the repository's root or another folder."""

    def __init__(self, root: Path) -> None:
        self.data = root / "benches" / "results.csv"
        self.page = root / "benches" / "README.md"

    def draw(self, samples: list[Sample]) -> None:
        compared = headlines.compute(samples)
        page = tables.insert((BENCHES / "README.md").read_text(encoding="utf-8"), samples, compared)
        self.page.parent.mkdir(parents=True, exist_ok=True)
        self.page.write_text(page, encoding="utf-8")
        self.page.with_name("headlines.svg").write_text(headlines.chart(compared), encoding="utf-8")


if __name__ == "__main__":
    main()
