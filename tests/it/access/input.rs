//! A file means what it says, or is refused.

use std::fs;
use std::process::Command;

use tidings_testkit::binary::binary;
use tidings_testkit::http;
use tidings_testkit::process::Run;
use tidings_testkit::udp_client::leecher;
use tidings_testkit::wait::wait_until;

use crate::operator::Operator;

const MARK: &str = "\u{feff}";

/// Runs a command with at most 128 MiB of heap.
fn run_small(operator: &Operator, arguments: &str) -> (i32, String) {
    let plain = operator.command(arguments);
    let mut command = Command::new("prlimit");
    command.arg(format!("--data={}", 128 << 20)).arg(binary()).args(plain.get_args()).current_dir(operator.path(""));
    command.envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.outcome()
}

fn torrent(name: &str) -> String {
    format!("d4:infod4:name{}:{name}6:pieces0:ee", name.len())
}

#[test]
fn import_applies_the_whole_file_or_nothing() {
    let operator = Operator::new();
    let _node = operator.start(&[]);
    let rows =
        format!("{MARK}First;Last;Name\r192.0.2.0;192.0.2.255;One\r203.0.113.4 – 203.0.113.7, ::ffff:198.51.100.7\r");
    fs::write(operator.path("list"), rows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    operator.succeed("acl import blocked-networks list");
    let expected = "192.0.2.0/24\n198.51.100.7/32\n203.0.113.4/30\n";
    assert_eq!(operator.succeed("acl export blocked-networks"), expected);

    fs::write(operator.path("list"), "198.51.100.0/24\n2001:db8:7::/4").unwrap();
    let (code, text) = operator.command("acl import blocked-networks list --replace").outcome();
    assert!(code == 2 && text.contains("list:2: ") && text.contains("cut off: \"2001:db8:7::/4\""), "{text}");
    assert_eq!(operator.succeed("acl export blocked-networks"), expected);
}

#[test]
fn block_applies_if_it_is_narrower_than_the_exempt_network() {
    let operator = Operator::new();
    let node = operator.start(&["announce.trusted_proxies=['127.0.0.1/32']"]);
    let announce = |client: &str| http::announce_for(client, node.http[0], &leecher(6881));
    assert!(announce("10.9.0.5").is_served());
    operator.succeed("acl add blocked-networks 10.0.0.0/8 127.0.0.0/8 127.0.0.1 192.168.0.0/16 fc00::/7");
    assert_eq!(http::peer_addresses(&announce("10.9.0.6")), ["10.9.0.5"]);

    operator.succeed("acl add blocked-networks 10.9.0.5");
    assert!(!announce("10.9.0.5").is_served());
    wait_until("its peer is hidden", || http::peer_addresses(&announce("10.9.0.6")).is_empty());
    assert!(announce("10.9.0.6").is_served());
    assert!(operator.succeed("lookup 10.9.0.5").contains("blocked_network"));
    assert!(announce("127.0.0.1").is_served(), "health checks come from there");
}

#[test]
fn arguments_and_the_api_share_the_grammar() {
    let operator = Operator::new();
    let node = operator.start(&[]);
    operator.succeed("acl add blocked-networks ::ffff:192.0.2.7");
    assert_eq!(operator.succeed("acl export blocked-networks"), "192.0.2.7/32\n");
    operator.succeed("acl remove blocked-networks ::ffff:192.0.2.7");
    assert_eq!(operator.succeed("acl export blocked-networks"), "");

    let (code, text) = operator.command("acl add blocked-clients XX0012").outcome();
    assert!(code == 2 && text.contains("write -XX0012-"), "{text}");
    let (code, text) = operator.command("acl add blocked-networks").arg("198.51.100.0 (/24)").outcome();
    assert!(code == 2 && text.contains("write 198.51.100.0/24"), "{text}");
    // A list may have such an entry, on purpose or from an earlier release.
    operator.succeed("acl add blocked-clients id:XX0012");
    fs::write(operator.path("list"), operator.succeed("acl export blocked-clients")).unwrap();
    assert!(operator.succeed("acl import blocked-clients list --replace").contains("0 entries added and 0 removed"));
    assert!(operator.succeed("acl remove blocked-clients XX0012").contains("1 entry removed"));
    let body = r#"{"action": "replace", "entries": ["-XL*,leeches"], "author": "ann", "reason": "test"}"#;
    let authorization = http::authorization(&operator.path("tidings"));
    assert_eq!(http::submit(node.admin, "POST /api/v1/acl/blocked-clients", &authorization, body).status, 200);
    for (client, is_served) in [("-XL0012-", false), ("-XM0012-", true)] {
        let target = format!("/announce?info_hash={}&peer_id={client}000000000000&port=1&left=0", "a".repeat(20));
        assert_eq!(http::get(node.http[0], &target).is_served(), is_served, "{client}");
    }
}

#[test]
fn node_starts_with_an_ambiguous_line_and_status_names_it() {
    let operator = Operator::new();
    fs::write(operator.path("list"), format!("# notices\r{} and {}\r", "61".repeat(20), "62".repeat(20))).unwrap();
    let node = operator.start(&["acl.mode=deny", &format!("acl.torrents_file={}", operator.path("list").display())]);
    assert!(!http::get(node.http[0], &http::announce_target(&[0x61; 20], 7000, "")).is_served());
    wait_until("status names the line", || {
        let (code, text) = operator.command("status").outcome();
        code == 1 && text.contains("list:2: another hash")
    });
}

#[test]
fn replace_keeps_torrents_whose_files_were_renamed() {
    let operator = Operator::new();
    let _node = operator.start(&["acl.mode=allow"]);
    let file = |name: &str| operator.path("watched").join(name);
    fs::create_dir(file("")).unwrap();
    for name in ["a", "b", "c"] {
        fs::write(file(&format!("{name}.torrent")), torrent(name)).unwrap();
    }
    operator.succeed("acl import allowed-torrents watched");
    let before = operator.succeed("acl export allowed-torrents");

    fs::rename(file("a.torrent"), file("a.torrent.added")).unwrap();
    fs::rename(file("b.torrent"), file("b.done")).unwrap();
    fs::write(file("d.torrent.off"), torrent("d")).unwrap();
    fs::write(file("c.torrent.sha256"), "0123").unwrap();
    let (code, text) = operator.command("acl import allowed-torrents watched --replace").outcome();
    assert!(code == 0 && text.contains("b.done") && text.contains("d.torrent.off"), "{text}");
    assert_eq!(text.matches("warning").count(), 2, "{text}");
    assert_eq!(operator.succeed("acl export allowed-torrents"), before);
}

#[test]
fn full_list_of_user_agents_is_imported() {
    let operator = Operator::new();
    let _node = operator.start(&[]);
    let agents = |count| (0..count).map(|number| format!("agent:{number:064}\n")).collect::<String>();
    fs::write(operator.path("list"), agents(65_536)).unwrap();
    assert!(operator.succeed("acl import blocked-clients list").ends_with("has 65536.\n"));
    fs::write(operator.path("list"), agents(65_537)).unwrap();
    let (code, text) = operator.command("acl import blocked-clients list --replace").outcome();
    assert!(code == 2 && text.contains("limit of 65536 entries"), "{text}");
}

#[test]
#[ignore = "needs prlimit"]
fn large_input_needs_little_memory() {
    let operator = Operator::new();
    let _node = operator.start(&["private.enabled=true"]);
    let files = "d6:lengthi1e4:pathl9:some-fileee".repeat(1_000_000);
    fs::write(operator.path("large.torrent"), format!("d4:infod5:filesl{files}e6:pieces0:ee")).unwrap();
    assert_eq!(run_small(&operator, "acl add denied-torrents large.torrent").0, 0);
    for arguments in ["private user import", "acl import denied-torrents", "config check", "status --token-file"] {
        let (code, text) = run_small(&operator, &format!("{arguments} /dev/zero"));
        assert!(code == 2 && text.contains("limit of 16 MiB"), "{arguments}: {text}");
    }
}

#[test]
fn byte_order_mark_is_removed_or_named() {
    let operator = Operator::new();
    fs::write(operator.path("token"), format!("{MARK}0123456789abcdef\r\n")).unwrap();
    let token = format!("admin.token_file={}", operator.path("token").display());
    let _node = operator.start(&["private.enabled=true", &token]);
    fs::write(operator.path("users"), format!("{MARK}{{\"id\": 17, \"name\": \"ann\"}}\r\n")).unwrap();
    wait_until("the node has its users", || operator.command("private user list --token-file token").outcome().0 == 0);
    assert!(operator.succeed("private user import users --token-file token").contains("17  ann"));

    fs::write(operator.path("secret"), format!("{MARK}{}", "ab".repeat(32))).unwrap();
    let bootstrap = "cluster bootstrap --secret-file secret --config new.toml --id a --region eu --advertise 127.0.0.1";
    let (code, text) = operator.command(&format!("{bootstrap} --data-dir new")).outcome();
    assert!(code == 0 && text.contains("byte order mark"), "{text}");
}

#[test]
fn names_cannot_command_the_terminal() {
    let operator = Operator::new();
    let _node = operator.start(&[]);
    let name = "a\u{1b}[31m\nerror: b";
    fs::create_dir(operator.path("folder")).unwrap();
    fs::write(operator.path("folder/it.torrent"), torrent(name)).unwrap();
    fs::write(operator.path("bad.toml"), "[node]\n\"\\u001b[31m\\nerror: b\" = 1").unwrap();
    for arguments in [&["config", "check", name][..], &["config", "check", "bad.toml"], &["lookup", "folder"]] {
        let mut command = operator.command("");
        command.args(arguments);
        let (_, text) = command.outcome();
        assert!(text.contains("[31m") && !text.contains('\u{1b}') && !text.contains("\nerror: b"), "{text:?}");
    }
}
