"""Seeds many torrents with libtorrent, and stops them all on SIGTERM: seedbox.py ANNOUNCE_URL COUNT DIRECTORY

Prints "acknowledged N" whenever the number of torrents that have received a reply grows.
"""

import signal
import sys
import time

import libtorrent as lt

url, count, directory = sys.argv[1:]
stopped = []
signal.signal(signal.SIGTERM, lambda *_: stopped.append(True))
session = lt.session({
    "alert_mask": lt.alert.category_t.tracker_notification,
    "alert_queue_size": 100_000,
    "enable_dht": False,
    "enable_lsd": False,
    "enable_natpmp": False,
    "enable_upnp": False,
    "listen_interfaces": "127.0.0.1:0",
    # With the default buffer, libtorrent 2.1.1 drops most replies to its own burst, and it sends "stopped" only for
    # torrents that got a reply. The kernel caps this value at net.core.rmem_max.
    "recv_socket_buffer_size": 4 << 20,
})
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
while not stopped:
    replies = {alert.torrent_name for alert in session.pop_alerts() if isinstance(alert, lt.tracker_reply_alert)}
    if replies - acknowledged:
        acknowledged |= replies
        print("acknowledged", len(acknowledged), flush=True)
    time.sleep(0.1)
# A session that is destroyed sends no "stopped" over UDP, so it is paused and kept until the process is killed.
session.pause()
while True:
    signal.pause()
