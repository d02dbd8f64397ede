#!/usr/bin/env bash
# libtorrent 2.1.1 (PyPI) sends an invalid Host header to a WebSocket tracker whose URL has an IPv6 address.
#
# Behaviour: for ws://[::1]:PORT it leaves out the brackets that RFC 9110 section 7.2 requires, so the port reads as a part
# of the address. For http://[::1]:PORT it keeps them.
#
# Output seen:
#   http: Host: [::1]:PORT
#   ws: Host: ::1:PORT
#
# Needs Python with pip, and IPv6 on loopback.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m pip install --quiet --disable-pip-version-check --target . libtorrent==2.1.1 2>/dev/null

cat >check.py <<'PYTHON'
import socket
import libtorrent as lt

for scheme in "http", "ws":
    server = socket.create_server(("::1", 0), family=socket.AF_INET6)
    server.settimeout(30)
    port = str(server.getsockname()[1])
    off = {name: False for name in ("enable_dht", "enable_lsd", "enable_natpmp", "enable_upnp")}
    session = lt.session({**off, "listen_interfaces": "[::1]:0", "webtorrent_stun_server": "", "stop_tracker_timeout": 0})
    torrent = lt.parse_magnet_uri("magnet:?xt=urn:btih:" + "ab" * 20)
    torrent.trackers = [f"{scheme}://[::1]:{port}/announce"]
    torrent.save_path = "."
    session.add_torrent(torrent)
    with server.accept()[0] as connection:
        host = next(line for line in connection.makefile() if line.startswith("Host:"))
    print(f"{scheme}: {host.strip().replace(port, 'PORT')}")
    server.close()
PYTHON

output=$(timeout 100 python3 check.py)
echo "$output"
[[ $output == $'http: Host: [::1]:PORT\nws: Host: ::1:PORT' ]]
