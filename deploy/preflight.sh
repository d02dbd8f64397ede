# shellcheck shell=bash
# Checks for scripts that compile, so that a missing tool or a busy port is reported before the wait.

# Prints one line and exits.
fail() {
    echo "error: $1" >&2
    exit 1
}

step() {
    echo "== $1 (at $((SECONDS / 60)) min $((SECONDS % 60)) s)"
    step_names+=("$1")
    step_starts+=("$SECONDS")
}

# Prints the time from each step to the next.
print_steps() {
    local index seconds
    for ((index = 1; index < ${#step_names[@]}; index++)); do
        seconds=$((step_starts[index] - step_starts[index - 1]))
        printf '%3d min %2d s  %s\n' $((seconds / 60)) $((seconds % 60)) "${step_names[index - 1]}"
    done
}

cargo_version() {
    sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml
}

# Usage: require PROGRAM REMEDY
require() {
    PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null || fail "$1 is missing; $2"
}

require_compilers() {
    require cargo "install Rust from https://rustup.rs"
    require cc "install a C compiler (Debian: apt-get install gcc libc6-dev)"
}

require_kafka_tools() {
    local program remedy="Kafka support needs it (Debian: apt-get install g++ make pkg-config libssl-dev)"
    for program in g++ make pkg-config; do require "$program" "$remedy"; done
    pkg-config --exists openssl || fail "OpenSSL's development package is missing; $remedy"
}

# Prints the local addresses, in the kernel's hexadecimal form, of the TCP listeners and UDP sockets on a port.
listeners() {
    local port address state
    printf -v port %04X "$1"
    # 0A is a listening TCP socket, and 07 an unconnected UDP socket.
    cat /proc/net/{tcp,udp}{,6} 2>/dev/null | while read -r _ address _ state _; do
        [[ $address != *:$port || $state != @(0A|07) ]] || echo "${address%:*}"
    done
}

# Usage: port_in_use PORT [ALTERNATIVE]
port_in_use() {
    fail "port $1 is in use; stop the program that \`ss -lntup sport = :$1\` shows${2:+, or $2}"
}
