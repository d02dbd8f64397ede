#!/usr/bin/env bash
# OpenBGPD 7.7 (Debian 12, openbgpd 7.7-2) accepts `fib-update yes`, and never installs a route in the kernel.
#
# Behaviour: the daemon starts without a warning and selects routes, but its table stays decoupled, even after
# `bgpctl fib couple`. A router that is built from this package therefore forwards nothing along the routes it learns.
#
# Output seen:
#   configuration OK
#   0 Loc-RIB decoupled*
#
# Needs Debian 12 and root.
set -euo pipefail
if [[ ${1:-} != inside ]]; then
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    script=$(realpath "$0")
    cd "$dir"
    apt-get -qq download openbgpd=7.7-2 2>/dev/null
    dpkg-deb --extract openbgpd_*.deb .
    unshare --mount --net --pid --kill-child bash "$script" inside
    exit
fi

mount -t tmpfs none /run
mkdir /run/openbgpd
printf '%s\n' root:x:0:0::/: _openbgpd:x:901:901::/run/openbgpd: >passwd
mount --bind passwd /etc/passwd
printf 'AS 64500\nrouter-id 192.0.2.1\nfib-update yes\n' >bgpd.conf
checked=$(usr/sbin/bgpd -n -f bgpd.conf 2>&1)
usr/sbin/bgpd -d -f bgpd.conf 2>log &
sleep 3
usr/sbin/bgpctl fib couple >/dev/null
table=$(usr/sbin/bgpctl show tables | awk '/Loc-RIB/ { print $1, $2, $3 }')
printf '%s\n' "$checked" "$table"
[[ $checked == 'configuration OK' && $table == '0 Loc-RIB decoupled*' ]] && ! grep -i fib log
