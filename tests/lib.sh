# shellcheck shell=bash
# What `tests/run --full` and tests/acceptance share. Tests declare their requirements as #[ignore = "needs root, bird"].

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
FEATURES=edge,fault-injection,unit3d
export PATH="$TARGET/tools:$TARGET/tools/bin:$PATH:/usr/sbin:/sbin"
# The test binaries, and the profile of .config/nextest.toml whose filter is `default()` in a filterset.
targets=(--tests) profile=gate
left_out=()

# Usage: cargo_test SUBCOMMAND [ARGUMENT...]
# Runs cargo with the flags of the one test build.
cargo_test() {
    cargo "$1" --locked --workspace --features "$FEATURES" --config tests/optimised.toml "${@:2}"
}

# Usage: nextest list|run [ARGUMENT...]
nextest() {
    cargo nextest "$1" --locked --workspace --features "$FEATURES" --config tests/optimised.toml "${targets[@]}" \
        --profile "$profile" --ignore-default-filter --run-ignored all "${@:2}"
}

# Returns whether this machine meets a test requirement.
has() {
    case $1 in
        # Root in an unprivileged container cannot create namespaces.
        root) ((EUID == 0)) && unshare --net --mount true ;;
        # deploy/docker/build copies keepalived and wget from the host.
        docker) docker info && has keepalived && has wget && { docker-compose version || has compose-v2; } ;;
        compose-v2) docker compose version || docker --config "$TARGET/tools/docker" compose version ;;
        fault-injection | kafka) [[ ,$FEATURES, == *,$1,* ]] ;;
        libtorrent) /usr/bin/python3 -c 'import libtorrent' ;;
        jsonschema) /usr/bin/python3 -c 'import jsonschema' ;;
        libfaketime) compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' ;;
        *) command -v "$1" ;;
    esac &>/dev/null
}

# Usage: unmet NEED...
# Prints the requirements that this machine does not meet.
unmet() {
    local need missing=
    for need; do has "$need" || missing+=", $need"; done
    echo "${missing#, }"
}

# Prints the group, name, filterset and description of each scenario, separated by tabs.
scenarios() {
    awk -F '[.]default-filter = "|" # ' -v OFS='\t' '
        sub(/^# Group /, "") { group = $0 }
        NF == 3 { print group, $1, $2, $3 }
    ' .config/nextest.toml
}

# Usage: list_tests FILTERSET
# Prints the names of the matching tests.
list_tests() {
    nextest list --cargo-quiet --message-format oneline --filterset "$1" | cut -d ' ' -f 2
}

# Usage: ignored_tests FILTERSET
# Prints "NAME REASON" for the matching tests that are ignored, without commas. libtest prints a reason only when asked to
# run the test. Only the full scale builds the previous release, so a test that needs it has no short form.
ignored_tests() {
    local selected names
    selected=$(list_tests "$1") || return
    names=$(cargo_test test --quiet "${targets[@]}" -- --list --ignored | sed -n 's/: test$//p') || return
    names=$(grep -xFf <(echo "$selected") <<<"$names") || return 0
    # shellcheck disable=SC2086
    cargo_test test --quiet "${targets[@]}" -- --format pretty --color never --exact $names |
        sed -nE 's/needs .*PREVIOUS_BINARY.*/acceptance/; s/,//g; s/^test (\S+) .*ignored /\1 /p'
}

# Builds `tidings` without its optional features, for the tests that need `tidings-core`. Only the command line is compiled again.
build_core_binary() {
    cargo build --locked --profile test --config tests/optimised.toml --bin tidings --no-default-features \
        --features fault-injection,workspace-hack
    mkdir -p "$TARGET/tools"
    cp "$TARGET/debug/tidings" "$TARGET/tools/tidings-core"
    # This puts the usual binary back.
    cargo_test build --quiet --profile test --tests
}

# Packages the test build as the image of the container tests.
build_test_image() {
    PROFILE="test" FEATURES=$FEATURES CARGO_FLAGS="--workspace --tests --config tests/optimised.toml" \
        deploy/docker/build >/dev/null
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

# Usage: run_short_forms FILTERSET [NEXTEST_ARGUMENT...]
# Runs the matching tests in parallel against the test build. Those that this machine cannot run go into `left_out`.
run_short_forms() {
    local filter="($1)" ignored name kind needs missing
    has cargo-nextest || fail "cannot install cargo-nextest; see $TARGET/setup-logs"
    ulimit -n "$(ulimit -Hn)"
    if has root && has ip; then remove_stale_namespaces; fi
    export CLUSTER_IMAGE=tidings-tests-$$
    if has docker; then
        trap 'docker image rm "$CLUSTER_IMAGE"{,-keepalived} &>/dev/null || true' EXIT
        build_test_image || exit
    fi

    ignored=$(ignored_tests "$filter") || exit
    while read -r name kind needs; do
        # shellcheck disable=SC2086
        missing=$(unmet $needs)
        [[ -z $missing ]] || left_out+=("$name: needs $missing")
        [[ -z $missing && $kind != acceptance ]] || filter+=" - test(=$name)"
    done <<<"$ignored"
    nextest run --filterset "$filter" "${@:2}"
}

# Lists what could not run, which is an error in CI.
report_left_out() {
    ((${#left_out[@]})) || return 0
    echo "Left out, because this machine cannot run them (${#left_out[@]}):"
    printf '  %s\n' "${left_out[@]}"
    [[ ${CI:-} != true ]] || fail "CI must run every test"
}
