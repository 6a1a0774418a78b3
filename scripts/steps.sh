# Sourced by `scripts/check`, `scripts/nightly` and `scripts/platforms`.

# The exit code of a step that lacks a tool (see `need` in tools.sh), and that of one which `requires` has ended.
readonly STEP_SKIPPED=69 STEP_BLOCKED=125

# run_steps 'DEFAULT STEPS' [--no-skip] [STEP ...]: runs the function step_NAME of each step, also after a failure. Lists the
# failed steps last, and exits with 1 if there are any. A step that lacks a tool is skipped, or fails with --no-skip. A
# default step that ends with & runs beside the later ones. It is awaited, and its output is printed, where it is named again
# without &, or else at the end.
run_steps() {
    local steps=$1 may_skip=true passed=() skipped=() blocked=() failed=() step logs cpu
    local -A started=()
    shift
    if [ "${1:-}" = --no-skip ]; then may_skip=false && shift; fi
    for step; do
        declare -F "step_$step" >/dev/null && continue
        echo "there is no step $step; the steps are: $(compgen -A function step_ | sed 's/^step_//' | paste -sd ' ')" >&2
        exit 2
    done
    logs=$(mktemp -d)
    # shellcheck disable=SC2064
    trap "rm -rf '$logs'; for job in \$(jobs -p); do kill -- -\$job; done 2>/dev/null" EXIT
    # Without this, the next step would start if the current one handles Ctrl-C and exits.
    trap 'exit 130' INT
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
        elif [ -n "${started[$step]:-}" ]; then
            finish_step "$step"
        else
            run_step "$step"
            count_step "$step" $?
        fi
    done
    for step in "${!started[@]}"; do finish_step "$step"; done
    measure_cpu
    echo "== ${#passed[@]} steps passed in $SECONDS s, $cpu CPU s; skipped for lack of a tool: ${skipped[*]:-none}"
    [ ${#blocked[@]} = 0 ] || echo "== not run after a failed build: ${blocked[*]}"
    if [ ${#failed[@]} != 0 ]; then
        echo "== FAILED: ${failed[*]}"
        exit 1
    fi
}

# requires STEP ...: ends the calling step if one of these builds has failed earlier in this run.
requires() {
    local required
    for required; do
        [[ " ${failed[*]} " != *" $required "* ]] || exit $STEP_BLOCKED
    done
}

run_step() {
    local start=$SECONDS code
    echo "== $1" >&2
    # A new shell, whose only children are those of this step.
    (
        (set -e && "step_$1")
        code=$?
        measure_cpu
        echo "== $1: $([ $code = 0 ] && echo ok || echo "exit code $code") after $((SECONDS - start)) s, $cpu CPU s" >&2
        exit $code
    )
}

# Sets $cpu to the user and system seconds of this shell's finished children. Processes that no parent waits for are missing.
measure_cpu() {
    local report=$logs/times.$BASHPID
    # In a pipe or a substitution, `times` would describe another shell.
    times >"$report"
    cpu=$(tr , . <"$report" | LC_ALL=C awk -F '[ms ]+' 'NR == 2 { printf "%.0f", 60 * ($1 + $3) + $2 + $4 }')
}

# finish_step STEP: waits for a step that runs in the background.
finish_step() {
    wait "${started[$1]}"
    count_step "$1" $? "$logs/$1"
    unset "started[$1]"
}

# count_step STEP CODE [LOG]: records the outcome in the variables of run_steps.
count_step() {
    [ -z "${3:-}" ] || cat "$3" >&2
    if [ "$2" = 0 ]; then
        passed+=("$1")
    elif [ "$2" = $STEP_SKIPPED ] && $may_skip; then
        skipped+=("$1")
    # Other programs exit with that code too, so it must never turn the only failure into a success.
    elif [ "$2" = $STEP_BLOCKED ] && [ ${#failed[@]} != 0 ]; then
        blocked+=("$1")
    else
        failed+=("$1")
    fi
}
