"""Seeds or downloads one torrent, with only WebRTC to reach peers: libtorrent_peer.py TORRENT DIRECTORY"""

import sys
import time

import libtorrent as lt

torrent, directory = sys.argv[1:]
session = lt.session({
    "alert_mask": lt.alert.category_t.status_notification
    | lt.alert.category_t.error_notification
    | lt.alert.category_t.tracker_notification
    | lt.alert.category_t.connect_notification,
    "enable_dht": False,
    "enable_lsd": False,
    "enable_natpmp": False,
    "enable_upnp": False,
    "listen_interfaces": "0.0.0.0:0",
    # The default is a public server.
    "webtorrent_stun_server": "",
})
handle = session.add_torrent({"ti": lt.torrent_info(torrent), "save_path": directory})
while True:
    for alert in session.pop_alerts():
        print(alert.message(), flush=True)
    time.sleep(0.1)
