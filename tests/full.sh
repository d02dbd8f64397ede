# shellcheck shell=bash
# `tests/run --full`: the gate that every change has to pass.

source tests/lib.sh

# Background jobs ignore Ctrl-C.
trap 'kill 0' INT

# Prints "PACKAGE FEATURES" for the dependencies in a build.
dependency_features() {
    cargo tree --locked --prefix none --format '{p}: {f}' --edges no-proc-macro "$@" | sed '/^tidings v/d; /^$/d; s/ (\*)$//' |
        sort -u
}

# Fails if tests/run would compile a dependency of `cargo demo` a second time.
check_shared_build() {
    local product tests differing
    product=$(dependency_features --edges normal --features workspace-hack)
    tests=$(dependency_features --workspace --edges normal,dev)
    differing=$(comm -23 <(echo "$product") <(echo "$tests"))
    [[ -z $differing ]] || fail "the tests enable more features than these; add them to tests/workspace-hack:"$'\n'"$differing"
}

# Fails if a plain build has tokio's test clock, which takes a lock whenever it is read.
check_plain_build() {
    local crates
    crates=$(dependency_features --edges normal)
    ! grep -E '^tokio .*test-util' <<<"$crates" || fail "a plain build has tokio's test clock"
}

# Fails if a build without the optional features contains one of their crates.
check_core_dependencies() {
    local crates
    crates=$(dependency_features --edges normal --package tidings --no-default-features)
    ! grep -E '^tidings-(accounting|events|private|unit3d|webtorrent) ' <<<"$crates" || fail "the core depends on these features"
}

# Has its own target directory and a low priority, so that it can use the time that the build and the tests leave.
lint() (
    host=$(rustc --print host-tuple)
    # Checking Rust code needs no librdkafka, whose build script takes minutes.
    all=(--quiet --locked --workspace --features "$FEATURES,kafka,microbenchmarks"
        --config "target.$host.rdkafka.rustc-link-lib=[]")
    export CARGO_TARGET_DIR=$TARGET/lint
    # Not the lowest, at which a busy machine would never finish the lints.
    renice 5 "$BASHPID" >/dev/null
    step clippy
    # `--all-targets` would leave out the benchmarks that run only by name.
    cargo clippy "${all[@]}" --lib --bins --tests --bench '*' -- -D warnings
    step rustdoc
    RUSTDOCFLAGS="-D warnings" cargo doc "${all[@]}" --no-deps
    check_shared_build
    check_plain_build
    check_core_dependencies
    # Advisories are left out, because they would make the result depend on the date.
    if has cargo-deny; then cargo deny --locked --log-level error check licenses bans sources; fi
    step "end of the lints"
)

# Prints the filterset of the gate. A filterset cannot ask whether a test is ignored, so this one names those that are.
# Tests that plant a bug stay in, except for the floods of abuse::charges, each of which takes both cores.
gate() {
    local ignored
    ignored=$(ignored_tests 'not default()') || return
    echo "default() | (all() - test(abuse::charges::)$(awk '!/ fault-injection/ { printf " - test(=%s)", $1 }' <<<"$ignored"))"
}

# Usage: check_profiles GATE
# Fails if the gate names a test that does not exist, or if a test is run neither by the gate nor by a scenario.
check_profiles() {
    local tests part orphans
    tests=$(list_tests 'default() & (binary(it) | binary(system))')
    while read -r part; do
        [[ $tests == *"$part"* ]] || fail ".config/nextest.toml: no test matches $part"
    done < <(grep -oP '^    [| ] \K[\w:]+$' .config/nextest.toml)
    orphans=$(list_tests "not ($1) - ($(scenarios | cut -f 3 | paste -sd '|'))")
    [[ -z $orphans ]] || fail "add these tests to a profile in .config/nextest.toml:"$'\n'"$orphans"
}

# Usage: build [COMMAND]
# Builds the tests. Meanwhile, it installs their tools and then runs the command.
build() {
    local build
    step "setup and build"
    cargo_test build --profile test --tests &
    build=$!
    tests/setup
    "$@"
    wait "$build"
    step "build without optional features"
    build_core_binary
}

start_lints() {
    require_kafka_tools
    has cargo-deny || left_out+=("licence check: needs cargo-deny")
    lint &>"$TARGET/lint.log" &
    lints=$!
}

run_gate() {
    local lints filter status=0
    cargo fmt --all --check
    build start_lints
    step "documentation tests"
    cargo_test test --quiet --doc
    filter=$(gate)
    check_profiles "$filter"
    step tests
    run_short_forms "$filter" || status=$?
    step "rest of the lints"
    if wait "$lints"; then
        echo "Lints, documentation and licences passed."
    else
        cat "$TARGET/lint.log"
        echo "Lints, documentation or licences FAILED."
        status=1
    fi
    step "done"
    print_steps
    echo "The skipped tests are those of tests/acceptance."
    report_left_out
    return "$status"
}

# Usage: run_filterset FILTERSET
run_filterset() {
    local status=0
    build
    step tests
    run_short_forms "$1" || status=$?
    report_left_out
    return "$status"
}
