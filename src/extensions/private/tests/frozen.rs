//! Freezes the IDs by which nodes recognise a torrent or a client that another node, or an earlier release, has recorded.

use tidings_accounting::Report;
use tidings_cluster::link::testing::rpc_format;

use super::*;

#[test]
fn derived_ids() {
    let private = private(users());
    let spec = TorrentSpec { info_hash: "ab".repeat(20), ..TorrentSpec::default() };
    let mut text = format!("torrent {}\n", private.save_torrents(vec![spec]).unwrap()[0].id);

    let torrent = Torrent { generation: 8, ..Torrent::registered(5, Factors::default(), None) };
    private.directory.torrents.write(Mutation::Put(vec![([5; 20].into(), torrent)]), audit()).unwrap();
    let Decision { client, entry, .. } = decide(&private, Request { torrent: 5, ..START_DOWNLOAD }).unwrap();
    let (_, report) = entry.unwrap();
    text += &format!("client {:08x}, stream {:016x}, URL {:04x}\n", client.client, report.stream, report.url);

    for peer_id in [b"-TR3000-0123456789ab", b"-qB4600-0123456789ab"] {
        text += &format!("stream of {} with a key {:016x}\n", peer_id.escape_ascii(), Report::stream(peer_id, b"key"));
    }
    rpc_format().assert_unchanged("private-ids.txt", text);
}
