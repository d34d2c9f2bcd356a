#!/usr/bin/env bash
# Estimates the time per record that a consumer spends under the engine's lock. Needs Linux perf.
#
#     benches/lock-time.sh BINARY [OPTION OF consume]...
#
# BINARY is a release build of `procession-benches`. The script samples call stacks during `consume`, and counts the
# samples inside the consumer's state and its executor, which are reachable only through the lock.
set -euo pipefail
records=${RECORDS:-1000000} runs=${RUNS:-3} period_ns=1000000

[ $# -gt 0 ] || { echo "usage: $0 BINARY [OPTION OF consume]..." >&2 && exit 2; }
binary=$1
shift
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

perf record --quiet --event cpu-clock --count $period_ns --call-graph dwarf,8192 --output "$work/samples" -- \
    "$binary" consume --contenders procession --records "$records" --runs "$runs" "$@"
perf script --input "$work/samples" --no-inline --fields ip,sym |
    awk -v RS= -v ns="$period_ns" -v records="$((records * runs))" '
        # These two have locks of their own.
        /consumer::state::(key_sampler|rates)::/ { next }
        /Engine>::admit/ && /consumer::state::|executor::chains::/ { admit++; next }
        /consumer::state::|executor::chains::|Engine>::exchange|Engine::unlock/ { other++ }
        END {
            if (admit == 0 || other == 0) {
                print "no samples under the lock; does the binary have symbols?" > "/dev/stderr"
                exit 1
            }
            locked = (admit + other) * ns / records
            printf "lock_ns_per_record=%.0f admit_ns_per_record=%.0f records_per_s_max=%.0f", \
                locked, admit * ns / records, 1e9 / locked
            # With less work per record than this, the lock is the limit and not the cores.
            printf " work_us_min_16_cores=%.1f work_us_min_64_cores=%.1f\n", 15 * locked / 1e3, 63 * locked / 1e3
        }'
