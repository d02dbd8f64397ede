# A Debian 13 machine with one core and 1 GB under QEMU, set up as docs/guide/install.md says. Its clients are on the
# other side of its router, in 11.0.0.0/8 and 2001:db8::/32, which exist only in that network namespace.
# shellcheck shell=bash source=tests/deploy/lib.sh
source "$(dirname "$0")/lib.sh"

VM=10.78.1.2
VM6=fd78:1::2

at_router() { ip netns exec "$ROUTER" "$@"; }

# Runs a command on the machine.
vm() {
    at_router ssh -i "$WORK/key" -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o ConnectTimeout=10 \
        -o LogLevel=ERROR "root@$VM" "$@"
}

# Usage: clients ADDRESS ARGUMENT...
clients() { at_router python3 tests/deploy/clients.py "$@"; }

has_booted() { vm 'systemctl is-system-running' | grep -E 'running|degraded'; }

start_router() {
    ip netns add "$ROUTER"
    ip -n "$ROUTER" -batch - <<<"link set lo up
        route add local 11.0.0.0/8 dev lo
        route add local 2001:db8::/32 dev lo"
    at_router sysctl --quiet net.ipv6.ip_nonlocal_bind=1
}

boot() {
    start_router
    ip -n "$ROUTER" -batch - <<<"tuntap add dev tap0 mode tap
        addr add 10.78.1.1/24 dev tap0
        addr add fd78:1::1/64 dev tap0 nodad
        link set tap0 txqueuelen 10000 up"

    ssh-keygen -q -t ed25519 -N '' -f "$WORK/key"
    printf '[Match]\nName=e*\n[Network]\nAddress=%s/24\nAddress=%s/64\nGateway=10.78.1.1\nGateway=fd78:1::1\n' \
        "$VM" "$VM6" >"$WORK/network"
    echo eu-1 >"$WORK/hostname"
    mkfs.ext4 -q -d "$TOOLS/vm" "$WORK/disk" 4G
    debugfs -w -f - "$WORK/disk" >/dev/null 2>&1 <<<"write $WORK/key.pub /root/.ssh/authorized_keys
        write $WORK/network /etc/systemd/network/10.network
        rm /etc/hostname
        write $WORK/hostname /etc/hostname"
    # Not through `at_router`, so that the job is the process which `clean_up` has to end.
    ip netns exec "$ROUTER" qemu-system-x86_64 -accel tcg -cpu max -smp 1 -m 1024 -display none \
        -serial "file:$WORK/console" -kernel "$TOOLS/vm/vmlinuz" -initrd "$TOOLS/vm/initrd.img" \
        -append 'root=/dev/vda rw console=ttyS0 quiet systemd.wants=systemd-networkd.service' \
        -drive "file=$WORK/disk,format=raw,if=virtio" -nic tap,ifname=tap0,script=no,model=virtio-net-pci &
    wait_until "the machine has booted" has_booted
}

reboot_vm() {
    local before
    before=$(vm cat /proc/sys/kernel/random/boot_id)
    vm systemctl reboot || true
    wait_until "the machine has restarted" vm "! grep $before /proc/sys/kernel/random/boot_id"
    wait_until "the machine has booted" has_booted
}

follow_manual() {
    build_package
    vm 'cat >tidings.deb' <"$WORK/tidings.deb"
    vm 'apt-get install --yes --quiet ./tidings.deb && ufw allow 22/tcp && ufw allow Tidings && ufw --force enable &&
        tidings cluster init --region eu && systemctl enable tidings && systemctl restart tidings'
}

# Usage: check_clients NAME ADDRESS ARGUMENT...
check_clients() {
    local report
    report=$(clients "${@:2}")
    check "$1: lost announces" "$report" "none" grep -q '^0 of' <<<"$report"
}

check_status() {
    check "$1: status" "" "no condition" vm 'tidings status | tee /dev/stderr | grep "No health condition is raised"'
}

check_quiet() {
    check_status "$1"
    check "$1: kernel log" "" "no full table" vm '! dmesg | grep "table full"'
}
