# Sourced by `scripts/check` and `scripts/nightly`.

# run_steps 'DEFAULT STEPS' [--no-skip] [STEP ...]: runs the function step_NAME of each step, up to the first failure. A step
# that exits with 69 lacks a tool; it is named in the last line, or fails with --no-skip. A default step that ends with & runs
# beside the later ones, and its output comes last.
run_steps() {
    local steps=$1 may_skip=true passed=() skipped=() step logs
    local -A started=()
    shift
    if [ "${1:-}" = --no-skip ]; then may_skip=false && shift; fi
    for step; do
        declare -F "step_$step" >/dev/null || { echo "there is no step $step; the steps are: ${steps//&/}" >&2 && exit 2; }
    done
    logs=$(mktemp -d)
    # shellcheck disable=SC2064
    trap "rm -rf '$logs'; for job in \$(jobs -p); do kill -- -\$job; done 2>/dev/null" EXIT
    # A step is not run behind `||`, which would switch `set -e` off within it.
    set +e
    for step in ${*:-$steps}; do
        if [[ $step == *'&' ]]; then
            step=${step%&}
            # In a process group of its own, which the trap can end.
            set -m
            BESIDE_OTHERS=true run_step "$step" >"$logs/$step" 2>&1 </dev/null &
            started[$step]=$!
            set +m
        else
            run_step "$step"
            count_step "$step" $?
        fi
    done
    for step in "${!started[@]}"; do
        wait "${started[$step]}"
        count_step "$step" $? "$logs/$step"
    done
    echo "== ${#passed[@]} steps passed in $SECONDS s; skipped for lack of a tool: ${skipped[*]:-none}"
}

run_step() {
    local start=$SECONDS code
    echo "== $1" >&2
    (set -e && "step_$1")
    code=$?
    echo "== $1: $([ $code = 0 ] && echo ok || echo "exit code $code") after $((SECONDS - start)) s" >&2
    return $code
}

# count_step STEP CODE [LOG]: records the outcome in the variables of run_steps.
count_step() {
    [ -z "${3:-}" ] || cat "$3" >&2
    if [ "$2" = 0 ]; then
        passed+=("$1")
    elif [ "$2" = 69 ] && $may_skip; then
        skipped+=("$1")
    else
        exit "$2"
    fi
}
