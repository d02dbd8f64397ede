# shellcheck shell=bash
# `tests/run --full`. Tests declare their requirements as #[ignore = "needs root, bird"].

BUILD+=(--features fault-injection,kafka --config tests/optimised.toml)
export PATH="$TARGET/tools:$TARGET/tools/bin:$PATH:/usr/sbin:/sbin" CLUSTER_IMAGE=tidings-tests-$$
left_out=()

# Returns whether this machine meets a test requirement.
has() {
    case $1 in
        # Root in an unprivileged container cannot create namespaces.
        root) ((EUID == 0)) && unshare --net --mount true ;;
        # deploy/docker/build copies keepalived and wget from the host.
        docker) docker info && has keepalived && has wget && { docker-compose version || has compose-v2; } ;;
        compose-v2) docker compose version || docker --config "$TARGET/tools/docker" compose version ;;
        fault-injection | kafka) true ;;
        libtorrent) /usr/bin/python3 -c 'import libtorrent' ;;
        jsonschema) /usr/bin/python3 -c 'import jsonschema' ;;
        libfaketime) compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' ;;
        *) command -v "$1" ;;
    esac &>/dev/null
}

# Prints "NAME REASON" for each ignored test. libtest prints a reason only when asked to run the test.
ignored_tests() {
    local names
    names=$(cargo test --quiet "${BUILD[@]}" --tests -- --list --ignored | sed -n 's/: test$//p') || return
    # shellcheck disable=SC2086
    cargo test --quiet "${BUILD[@]}" --tests -- --format pretty --color never --exact $names |
        sed -nE 's/^test (\S+) .*ignored, /\1 /p'
}

# Removes acceptance tests, and tests with unmet requirements, from the filter.
select_tests() {
    local ignored name kind needs need missing
    ignored=$(ignored_tests)
    while read -r name kind needs; do
        missing=
        for need in ${needs//,/}; do
            has "$need" || missing+=" $need"
        done
        [[ -z $missing ]] || left_out+=("$name: needs$missing")
        [[ -z $missing && $kind != acceptance ]] || filter+=" - test(=$name)"
    done <<<"$ignored"
}

# Removes the network namespaces of killed runs.
remove_stale_namespaces() {
    local name
    while read -r name _; do
        [[ $name =~ ^tidings-([0-9]+)-[0-9]+$ && ! -e /proc/${BASH_REMATCH[1]} ]] || continue
        ip netns delete "$name"
        rm -rf "/etc/netns/$name"
    done < <(ip netns list)
}

lint() {
    step "format, lints, documentation and licences"
    cargo fmt --all --check
    cargo clippy --quiet "${BUILD[@]}" --all-targets -- -D warnings
    # Tests always have `edge` and `unit3d`, so only this covers the features of a plain `cargo run`.
    cargo clippy --quiet --locked --bin tidings -- -D warnings
    RUSTDOCFLAGS="-D warnings" cargo doc --quiet --locked --workspace --no-deps
    if has cargo-deny; then
        # Advisories are left out, because they would make the result depend on the date.
        cargo deny --locked --log-level error check licenses bans sources
    else
        left_out+=("licence check: needs cargo-deny")
    fi
}

# Usage: run_full [FILTERSET]
run_full() {
    local filter="(${1:-all()})" status=0
    # Only root can have tests/setup install them.
    ((EUID == 0)) || require_kafka_tools
    step setup
    tests/setup
    require_kafka_tools
    has cargo-nextest || fail "cannot install cargo-nextest; see $TARGET/setup-logs"
    ulimit -n "$(ulimit -Hn)"
    if has root && has ip; then remove_stale_namespaces; fi
    (($#)) || lint

    # Everything is compiled before the first test starts, because a compiler would distort the latencies that tests assert.
    step build
    cargo build "${BUILD[@]}" --tests
    if has docker; then
        trap 'docker image rm "$CLUSTER_IMAGE"{,-keepalived} &>/dev/null || true' EXIT
        PROFILE="test" FEATURES=fault-injection,kafka CARGO_FLAGS="--workspace --tests --config tests/optimised.toml" \
            deploy/docker/build >/dev/null
    fi
    if (($# == 0)); then
        step "documentation tests"
        cargo test --quiet "${BUILD[@]}" --doc
    fi

    step tests
    select_tests
    cargo nextest run "${BUILD[@]/#--profile/--cargo-profile}" --tests --run-ignored all --filterset "$filter" || status=$?
    step "done"
    echo "The skipped tests are those of tests/acceptance${1:+, and those outside the filterset}."
    if ((${#left_out[@]})); then
        echo "Also left out, because this machine cannot run them (${#left_out[@]}):"
        printf '  %s\n' "${left_out[@]}"
        [[ ${CI:-} != true ]] || fail "CI must run every test"
    fi
    return "$status"
}
