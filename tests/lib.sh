# shellcheck shell=bash
# What `tests/run --full` and tests/acceptance share. Tests declare their requirements as #[ignore = "needs root, bird"].

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
FEATURES=edge,fault-injection,unit3d
export PATH="$TARGET/tools:$TARGET/tools/bin:$PATH:/usr/sbin:/sbin"
left_out=()

# Usage: cargo_test SUBCOMMAND [ARGUMENT...]
# Runs cargo with the flags of the one test build.
cargo_test() {
    cargo "$1" --locked --workspace --features "$FEATURES" --config tests/optimised.toml "${@:2}"
}

# Usage: nextest list|run [ARGUMENT...]
nextest() {
    cargo nextest "$1" --locked --workspace --features "$FEATURES" --config tests/optimised.toml --tests \
        --run-ignored all "${@:2}"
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

# Prints the rows of a table, without comments, blank lines, groups and lists of paths or scenarios.
rows() {
    grep -vE '^($|[#[@!=])' "$1"
}

# Prints "NAME REASON" for each ignored test. libtest prints a reason only when asked to run the test.
ignored_tests() {
    local names
    names=$(cargo_test test --quiet --tests -- --list --ignored | sed -n 's/: test$//p') || return
    # shellcheck disable=SC2086
    cargo_test test --quiet --tests -- --format pretty --color never --exact $names |
        sed -nE 's/^test (\S+) .*ignored, /\1 /p'
}

# Usage: filterset BINARY PART[,PART...]
filterset() {
    echo "(binary($1) & (test(${2//,/) | test(})))"
}

# Usage: list_tests FILTERSET
# Prints the names of the matching tests.
list_tests() {
    nextest list --cargo-quiet --message-format oneline --filterset "$1" | cut -d ' ' -f 2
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
# Sets `scheduled` to a line "BINARY TEST" for each test that is to run.
run_short_forms() {
    local filter="($1)" selected ignored name kind needs need missing
    local -A is_met
    has cargo-nextest || fail "cannot install cargo-nextest; see $TARGET/setup-logs"
    ulimit -n "$(ulimit -Hn)"
    if has root && has ip; then remove_stale_namespaces; fi
    export CLUSTER_IMAGE=tidings-tests-$$
    if has docker; then
        trap 'docker image rm "$CLUSTER_IMAGE"{,-keepalived} &>/dev/null || true' EXIT
        build_test_image || exit
    fi

    selected=$(list_tests "$filter") || exit
    ignored=$(ignored_tests) || exit
    while read -r name kind needs; do
        grep -qxF "$name" <<<"$selected" || continue
        missing=
        for need in ${needs//,/}; do
            [[ -v is_met[$need] ]] || is_met[$need]=$(has "$need" && echo true || echo false)
            ${is_met[$need]} || missing+=", $need"
        done
        [[ -z $missing ]] || left_out+=("$name: needs ${missing#, }")
        [[ -z $missing && $kind != acceptance ]] || filter+=" - test(=$name)"
    done <<<"$ignored"
    # shellcheck disable=SC2034
    scheduled=$(nextest list --cargo-quiet --message-format oneline --filterset "$filter" | sed -E 's/^\S*:://') || exit
    nextest run --filterset "$filter" "${@:2}"
}

# Lists what could not run, which is an error in CI.
report_left_out() {
    ((${#left_out[@]})) || return 0
    echo "Left out, because this machine cannot run them (${#left_out[@]}):"
    printf '  %s\n' "${left_out[@]}"
    [[ ${CI:-} != true ]] || fail "CI must run every test"
}
