# Shared by the deployment scenarios, which tests/acceptance runs. CLUSTER_IMAGE names the image under test.
# shellcheck shell=bash
set -euo pipefail
cd "$(dirname "$0")/../.."

TOOLS=$(realpath -m "${CARGO_TARGET_DIR:-target}")/tools
export PATH="$TOOLS:$TOOLS/bin:$PATH:/usr/sbin:/sbin:$TOOLS/deploy/bin"
PREFIX=tidings-deploy-$$
ROUTER=tidings-$$-0
# A network behind the router, for scenarios whose clients cannot run on the router itself.
CLIENTS=tidings-$$-1
WORK=$(mktemp -d)
REGIONS=(eu us ap)
HOST_IMAGE=tidings-test-host
# What systemd and the kubelet need from a container.
HOST_OPTIONS=(--network none --cgroupns=private --cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE
    --security-opt seccomp=unconfined)

clean_up() {
    jobs -p | xargs -r kill 2>/dev/null || true
    docker ps --all --quiet --filter "name=$PREFIX" | xargs -r docker rm --force --volumes >/dev/null
    docker volume ls --quiet --filter "name=$PREFIX" | xargs -r docker volume rm >/dev/null
    ip netns delete "$ROUTER" 2>/dev/null || true
    ip netns delete "$CLIENTS" 2>/dev/null || true
    rm -rf "$WORK"
}
trap clean_up EXIT

# Prints a figure for tests/acceptance, and fails unless the command succeeds: check NAME VALUE BOUND COMMAND...
check() {
    local result=pass
    "${@:4}" || result=FAIL
    printf 'FIGURE\t%s\t%s\t%s\t%s\n' "$1" "$2" "$3" "$result"
    [[ $result == pass ]]
}

# Repeats a command until it succeeds: wait_until DESCRIPTION COMMAND...
wait_until() {
    local deadline=$((SECONDS + 180))
    until "${@:2}" &>"$WORK/last"; do
        if ((SECONDS > deadline)); then
            echo "timed out until $1:" && cat "$WORK/last"
            return 1
        fi
        sleep 1
    done
}

# Prints a value from the JSON object on standard input: json EXPRESSION, in Python, where `it` is the object.
json() {
    python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"
}

# Copies the binaries out of the image to $WORK.
extract_binary() {
    docker create --name "$PREFIX-image" "$CLUSTER_IMAGE" >/dev/null
    docker cp "$PREFIX-image:/usr/bin/." "$WORK/"
}

build_package() {
    extract_binary
    docker cp "$PREFIX-image:/licences" "$WORK/"
    cp "$(BINARY=$WORK/tidings deploy/debian/build)" "$WORK/tidings.deb"
}

# Runs a command on host 1, 2 or 3.
on() {
    docker exec "$PREFIX-host$1" "${@:2}"
}

start_router() {
    ip netns add "$ROUTER"
    ip netns exec "$ROUTER" sysctl --quiet net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
    ip -n "$ROUTER" link set lo up
}

# Starts three Debian hosts with systemd. Host N has the network 10.78.N.0/24 and fd78:N::/64, behind a common router.
start_hosts() {
    local number
    start_router
    for number in 1 2 3; do
        start_host "$number"
    done
}

start_host() {
    docker run --detach --name "$PREFIX-host$1" --hostname "${REGIONS[$1 - 1]}-1" "${HOST_OPTIONS[@]}" \
        --sysctl net.ipv6.conf.all.disable_ipv6=0 --stop-signal SIGRTMIN+3 --tmpfs /run --tmpfs /tmp \
        --env container=docker "$HOST_IMAGE" sh -c '
            printf "127.0.0.1 localhost\n127.0.1.1 %s.example.org %s\n" $(hostname) $(hostname) >/etc/hosts
            until ip route | grep -q default; do sleep 0.1; done
            umount -R /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && mount --make-rshared / &&
            exec /sbin/init' >/dev/null
    connect_host "$1"
}

connect_host() {
    plug_in "$1"
    wait_until "host $1 has booted" on "$1" sh -c 'systemctl is-system-running | grep -E "running|degraded"'
}

# Connects the container of a host to the router.
plug_in() {
    ip -n "$ROUTER" link delete "host$1" 2>/dev/null || true
    ip -n "$ROUTER" link add "host$1" type veth peer name eth0 netns "$(docker inspect -f '{{.State.Pid}}' "$PREFIX-host$1")"
    ip -n "$ROUTER" -batch - <<<"addr add 10.78.$1.1/24 dev host$1
        addr add fd78:$1::1/64 dev host$1 nodad
        link set host$1 up"
    on "$1" sh -c "ip addr add 10.78.$1.2/24 dev eth0 && ip addr add fd78:$1::2/64 dev eth0 nodad && ip link set eth0 up &&
        ip -6 route add default via fd78:$1::1 && ip route add default via 10.78.$1.1"
}

# Scenarios define `tidings HOST ARGUMENTS...` for the following functions.

# Usage: is_healthy NODE_COUNT
is_healthy() {
    local number report
    for number in $(seq "$1"); do
        report=$(tidings "$number" status) || return
        # Missing copies are only warnings at first.
        [[ $(grep -c '  up  ' <<<"$report") == "$1" && ! $report =~ loading|under_replicated ]] || return
    done
}

# Usage: check_healthy NAME [NODE_COUNT]
check_healthy() {
    local start=$SECONDS count=${2:-3}
    wait_until "the cluster is healthy" is_healthy "$count"
    check "$1" "$count nodes up after $((SECONDS - start)) s" "healthy" true
}

# Runs `tidings load` at the router, so that clients are on another network than the nodes: load HOST ARGUMENTS...
load() {
    ip netns exec "$ROUTER" "$WORK/tidings" load --target "udp://10.78.$1.2:6969" --peers 2000 --swarms 200 \
        --distribution uniform "${@:2}"
}

TAKEDOWN=abababababababababababababababababababab

add_state() {
    load 1 --fill --duration 0s >/dev/null
    tidings 2 acl add denied-torrents "$TAKEDOWN" --reason takedown
    wait_until "the peers have replicated" load 3 --verify --min-known 100
}

check_state() {
    local number
    for number in 1 2 3; do
        check "host $number: peers" "of 2,000" "all" load "$number" --verify --min-known 100
        check "host $number: access list" "takedown" "kept" grep -q "$TAKEDOWN" <(tidings "$number" acl export denied-torrents)
    done
}
