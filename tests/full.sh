# shellcheck shell=bash
# `tests/run --full`: the gate that every change has to pass.

source tests/lib.sh

# Prints "PACKAGE FEATURES" for the dependencies in a build.
dependency_features() {
    cargo tree --locked --prefix none --format '{p}: {f}' --edges no-proc-macro "$@" | sed '/^tidings v/d; /^$/d; s/ (\*)$//' |
        sort -u
}

# Fails if tests/run would compile a dependency of `cargo run` a second time.
check_shared_build() {
    local product tests differing
    product=$(dependency_features --edges normal)
    tests=$(dependency_features --workspace --edges normal,dev)
    differing=$(comm -23 <(echo "$product") <(echo "$tests"))
    [[ -z $differing ]] || fail "the tests enable more features than these; add them to src/workspace-hack:"$'\n'"$differing"
}

lint() {
    local host
    host=$(rustc --print host-tuple)
    # Checking Rust code needs no librdkafka, whose build script takes minutes.
    local all=(--quiet --locked --workspace --features "$FEATURES,kafka" --config "target.$host.rdkafka.rustc-link-lib=[]")
    step "lints, documentation and licences"
    cargo clippy "${all[@]}" --all-targets --features microbenchmarks -- -D warnings
    RUSTDOCFLAGS="-D warnings" cargo doc "${all[@]}" --no-deps
    # Only this covers the stand-ins for disabled features.
    cargo clippy --quiet --locked --bin tidings -- -D warnings
    check_shared_build
    if has cargo-deny; then
        # Advisories are left out, because they would make the result depend on the date.
        cargo deny --locked --log-level error check licenses bans sources
    else
        left_out+=("licence check: needs cargo-deny")
    fi
}

# Prints the filterset of the gate: everything but the ignored tests of tests/it and tests/system, of which it has those
# that plant a bug and those of tests/gate.txt.
gate() {
    local filter="all()" ignored tests name reason binary part
    ignored=$(ignored_tests) || return
    tests=$(list_tests 'binary(it) | binary(system)') || return
    while read -r name reason; do
        if [[ $reason != *fault-injection* ]] && grep -qxF "$name" <<<"$tests"; then filter+=" - test(=$name)"; fi
    done <<<"$ignored"
    filter="($filter)"
    while read -r binary part; do
        [[ $tests == *"$part"* ]] || fail "tests/gate.txt: no test matches $part"
        filter+=" | $(filterset "$binary" "$part")"
    done < <(rows tests/gate.txt)
    echo "$filter"
}

# Usage: check_scenarios GATE
# Fails if a test is run neither by the gate nor by a scenario.
check_scenarios() {
    local filter="not ($1)" binary parts orphans
    while read -r _ binary parts _; do
        [[ $binary == - ]] || filter+=" - $(filterset "$binary" "$parts")"
    done < <(rows tests/scenarios.txt)
    orphans=$(list_tests "$filter")
    [[ -z $orphans ]] || fail "add these tests to tests/scenarios.txt:"$'\n'"$orphans"
}

# Usage: run_full [FILTERSET]
run_full() {
    local filter=${1:-} setup status=0
    [[ -n $filter ]] || cargo fmt --all --check
    step "setup and build"
    tests/setup &
    setup=$!
    cargo_test build --profile test --tests || status=$?
    wait "$setup"
    ((status == 0)) || return "$status"

    if [[ -z $filter ]]; then
        require_kafka_tools
        lint
        step "documentation tests"
        cargo_test test --quiet --doc
        filter=$(gate)
        check_scenarios "$filter"
    fi
    step tests
    run_short_forms "$filter" || status=$?
    step "done"
    echo "tests/acceptance runs the skipped tests; \`tests/acceptance --quick --changed main\` those that a change touches."
    report_left_out
    return "$status"
}
