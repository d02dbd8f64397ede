"""Seeds many torrents with libtorrent, and stops them all on SIGTERM.

    seedbox.py ANNOUNCE_URL COUNT DIRECTORY [RECEIVE_BUFFER_BYTES]

Prints "acknowledged N" whenever the number of torrents that have received a reply grows.
"""

import signal
import sys
import time

import libtorrent as lt

url, count, directory, *receive_buffer = sys.argv[1:]
stopped = []
signal.signal(signal.SIGTERM, lambda *_: stopped.append(time.monotonic()))
settings = {
    "alert_mask": lt.alert.category_t.tracker_notification,
    "alert_queue_size": 100_000,
    "enable_dht": False,
    "enable_lsd": False,
    "enable_natpmp": False,
    "enable_upnp": False,
    "listen_interfaces": "127.0.0.1:0",
}
if receive_buffer:
    settings["recv_socket_buffer_size"] = int(receive_buffer[0])
session = lt.session(settings)
for number in range(int(count)):
    info = {b"name": b"file-%d" % number, b"length": 1, b"piece length": 16384, b"pieces": bytes(20)}
    torrent = lt.add_torrent_params()
    torrent.ti = lt.torrent_info(lt.bencode({b"info": info}))
    torrent.trackers = [url]
    torrent.save_path = directory
    # Started at once instead of queued, and without reading the content.
    torrent.flags = lt.torrent_flags.seed_mode
    session.async_add_torrent(torrent)
print("libtorrent", lt.__version__, flush=True)

acknowledged = set()
# Outstanding replies are collected for a second after the signal.
while not stopped or time.monotonic() < stopped[0] + 1:
    replies = {alert.torrent_name for alert in session.pop_alerts() if isinstance(alert, lt.tracker_reply_alert)}
    if replies - acknowledged:
        acknowledged |= replies
        print("acknowledged", len(acknowledged), flush=True)
    time.sleep(0.1)
# A session that is destroyed sends no "stopped" over UDP, so it is paused and kept until the process is killed.
session.pause()
print("paused with", len(acknowledged), flush=True)
while True:
    signal.pause()
