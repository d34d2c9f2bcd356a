# shellcheck shell=bash
# Runs the steps of .ci/run and scripts/soak. A step is a function named step_NAME.
# Source this file from the repository root.

export CARGO_TERM_COLOR=never RUST_BACKTRACE=1
# A CI machine never builds a crate twice.
if [ "${CI:-}" = true ]; then export CARGO_INCREMENTAL=0; fi
# The build of `cargo test-all`. Any other profile or set of features compiles core again.
# shellcheck disable=SC2034 # The scripts that source this file use it.
all=(--profile ci --workspace --features "full,kafka-ssl,procession-chaos/kafka")
# Steps start their own servers, because some of them pause and restart the server.
unset PROCESSION_KAFKA PROCESSION_KAFKA_SECURE PROCESSION_KAFKA_CA PROCESSION_KAFKA_STATE
unset PROCESSION_POSTGRES PROCESSION_POSTGRES_STATE PROCESSION_PGBOUNCER

work=$(mktemp -d)
background=
selected=()
# Names for lists of steps.
declare -A groups=()
touch "$work/results"
trap '[ -z "$background" ] || kill -- "-$background" 2>/dev/null || true; rm -rf "$work"' EXIT

# Limits the run to the named steps and groups. Without names, all steps run.
select_steps() {
    local name group
    for name; do
        selected+=("${groups[$name]:-$name}")
        if [ -z "${groups[$name]:-}" ] && ! declare -F "step_$name" >/dev/null; then
            echo "usage: $0 [STEP...]" >&2
            echo "steps: $(compgen -A function step_ | sed 's/^step_//' | xargs)" >&2
            for group in "${!groups[@]}"; do echo "group $group: ${groups[$group]}"; done | sort >&2
            exit 2
        fi
    done
}

# Runs steps in order. A step ends at its first failing command; later steps still run.
run() {
    local name started status cpu
    for name; do
        [[ ${#selected[@]} = 0 || " ${selected[*]} " = *" $name "* ]] || continue
        started=$SECONDS
        printf '\n== %s (at %s s)\n' "$name" "$started"
        # Not `step || status=$?`, which would turn off `set -e` inside the step.
        set +e
        (
            set -e
            trap 'times >"$work/times-$name"' EXIT
            ("step_$name")
        )
        status=$?
        set -e
        if [ "$status" = 0 ]; then status=ok; else status=FAILED; fi
        # A server that detaches from the step is not counted.
        cpu=$(awk -F '[ms ]+' '{sum += ($1 + $3) * 60 + $2 + $4} END {print int(sum)}' "$work/times-$name")
        printf '%-6s %-21s %4s s %5s CPU s\n' "$status" "$name" "$((SECONDS - started))" "$cpu" | tee -a "$work/results"
    done
}

# Runs steps beside the following ones, at the niceness given as first argument.
run_in_background() {
    # Job control gives them a process group, which the exit trap can stop.
    set -m
    (
        renice -n "$1" -p "$BASHPID" >/dev/null || true
        run "${@:2}"
    ) </dev/null &>"$work/background" &
    background=$!
    set +m
}

wait_for_background() {
    wait "$background" || echo "FAILED background steps" >>"$work/results"
    background=
    cat "$work/background"
}

# Prints the result of each step so far, and exits if one failed.
report() {
    printf '\n== results (at %s s)\n' "$SECONDS"
    cat "$work/results"
    grep -q '^FAILED' "$work/results" || return 0
    # The end of a long log is often all that a CI service shows.
    awk '/^---- .* stdout ----$/ {print} /^thread .* panicked at / {left = 4} left-- > 0' "$work"/tests* 2>/dev/null |
        cut -c -300 | tail -n 40 || true
    grep -hs '^test .* FAILED$' "$work"/tests* || true
    exit 1
}
