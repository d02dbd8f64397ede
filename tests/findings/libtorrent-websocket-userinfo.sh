#!/usr/bin/env bash
# libtorrent 2.1.1 (PyPI) drops the user name and password of a WebSocket tracker's URL.
#
# Behaviour: it sends them to an HTTP tracker as Basic authentication. It accepts them in a ws:// URL too, but its upgrade
# request has no Authorization header, so it cannot reach a tracker behind a proxy that asks for them.
#
# Output seen:
#   http: Authorization: Basic dXNlcjpleGFtcGxl
#   ws: no Authorization header
#
# Needs Python with pip.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m pip install --quiet --disable-pip-version-check --target . libtorrent==2.1.1 2>/dev/null

cat >check.py <<'PYTHON'
import itertools, socket
import libtorrent as lt

for scheme in "http", "ws":
    server = socket.create_server(("127.0.0.1", 0))
    server.settimeout(30)
    off = {name: False for name in ("enable_dht", "enable_lsd", "enable_natpmp", "enable_upnp")}
    session = lt.session({**off, "listen_interfaces": "127.0.0.1:0", "webtorrent_stun_server": "", "stop_tracker_timeout": 0})
    torrent = lt.parse_magnet_uri("magnet:?xt=urn:btih:" + "ab" * 20)
    torrent.trackers = [f"{scheme}://user:example@127.0.0.1:{server.getsockname()[1]}/announce"]
    torrent.save_path = "."
    session.add_torrent(torrent)
    with server.accept()[0] as connection:
        head = list(itertools.takewhile(bool, map(str.strip, connection.makefile())))
    print(f"{scheme}:", next((line for line in head if line.startswith("Authorization:")), "no Authorization header"))
    server.close()
PYTHON

output=$(timeout 100 python3 check.py)
echo "$output"
[[ $output == $'http: Authorization: Basic dXNlcjpleGFtcGxl\nws: no Authorization header' ]]
