# Sourced by the scripts that use tools beside Rust's. `scripts/install-tools` installs them here.
tools=${QUIPU_TOOLS:-${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/quipu/tools}
PATH=$tools/bin:$PATH

# Exits with 69 (EX_UNAVAILABLE) unless each of these programs exists. `scripts/check` then reports the step as skipped.
need() {
    for program; do
        command -v "$program" >/dev/null && continue
        echo "$program is not installed; scripts/install-tools installs it" >&2
        exit 69
    done
}

# Builds tests with these arguments of `cargo test`, and prints the path of the binary `it`.
it_binary() {
    cargo test --locked --quiet --no-run --message-format=json-render-diagnostics "$@" |
        sed -n 's|.*"executable":"\([^"]*/it-[0-9a-f]*\)".*|\1|p' | grep .
}
