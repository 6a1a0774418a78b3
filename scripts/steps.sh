# Sourced by `scripts/check` and `scripts/nightly`.

# run_steps 'DEFAULT STEPS' [--no-skip] [STEP ...]: runs the function step_NAME of each step, up to the first failure. A step
# that exits with 69 lacks a tool; it is named in the last line, or fails with --no-skip.
run_steps() {
    local steps=$1 may_skip=true passed=() skipped=() step start code
    shift
    if [ "${1:-}" = --no-skip ]; then may_skip=false && shift; fi
    for step; do
        declare -F "step_$step" >/dev/null || { echo "there is no step $step; the steps are: $steps" >&2 && exit 2; }
    done
    for step in ${*:-$steps}; do
        echo "== $step" >&2
        start=$SECONDS
        # Not behind `||`, which would switch `set -e` off within the step.
        set +e
        (set -e && "step_$step")
        code=$?
        set -e
        if [ $code = 0 ]; then
            passed+=("$step")
            echo "== $step: ok in $((SECONDS - start)) s" >&2
        elif [ $code = 69 ] && $may_skip; then
            skipped+=("$step")
        else
            echo "== $step: failed after $((SECONDS - start)) s" >&2
            exit $code
        fi
    done
    echo "== ${#passed[@]} steps passed in $SECONDS s; skipped for lack of a tool: ${skipped[*]:-none}"
}
