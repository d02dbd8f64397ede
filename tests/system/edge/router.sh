#!/usr/bin/env bash
# Runs FRR or OpenBGPD as `tests/setup routers` has unpacked them, with the accounts and directories of their packages.
# Needs a mount namespace and a PID namespace of its own.
#
#   router.sh frr|openbgpd CONFIGURATION
set -euo pipefail
root=$(realpath "$(dirname "$(realpath "$(command -v zebra)")")/../../..")

mount -t tmpfs none /run
mkdir /run/frr /run/openbgpd
printf '%s\n' root:x:0:0::/: _openbgpd:x:901:901::/run/openbgpd: >/run/passwd
printf '%s\n' root:x:0: frrvty:x:900:root _openbgpd:x:901: >/run/group
mount --bind /run/passwd /etc/passwd
mount --bind /run/group /etc/group

if [[ $1 == openbgpd ]]; then
    "$root/usr/sbin/bgpd" -d -f "$2" &
    # Debian 12's build does not install its routes in the kernel.
    while sleep 0.2; do
        gateway=$("$root/usr/sbin/bgpctl" show rib 2>/dev/null | awk '$1 == "*>" { print $4 }') || continue
        if [[ -n $gateway ]]; then
            ip route replace 198.51.100.0/24 via "$gateway"
        else
            ip route flush 198.51.100.0/24
        fi
    done
fi
LD_LIBRARY_PATH=$(echo "$root"/usr/lib/*/frr)
export LD_LIBRARY_PATH
"$root/usr/lib/frr/zebra" --user root --group root --config_file /dev/null --daemon
exec "$root/usr/lib/frr/bgpd" --user root --group root --config_file "$2" --log stdout
