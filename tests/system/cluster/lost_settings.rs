//! Hosts whose own settings are lost, or disagree with what their cluster has stored.

use std::fs;
use std::os::unix::fs::symlink;
use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::process::Process;
use tidings_testkit::tracker::use_state_home;
use tidings_testkit::wait::wait_until;

use super::settings::serves;
use crate::hosts::{Host, form, wait_for_cluster};

const FILE: &str = "etc/tidings.toml";
const CLOSED: &str = "\n[acl]\nmode = \"allow\"\n";

fn restart_with(host: &mut Host<'_>, settings: &str) {
    host.kill();
    fs::write(host.path(FILE), settings).unwrap();
    host.start();
}

#[test]
#[ignore = "slow"]
fn member_without_its_settings_does_not_start_alone() {
    let network = Network::loopback();
    let mut hosts = form(&network, ["eu-1", "us-1"], "");
    hosts[0].succeed("config set acl.mode=allow");
    for host in &mut hosts {
        wait_until("it has noted the other", || fs::read(host.path("data/seeds")).is_ok_and(|it| !it.is_empty()));
    }
    for host in &mut hosts {
        host.kill();
        // Its directory is the default one.
        symlink(host.path("data"), host.path("tidings")).unwrap();
        let package = format!("[node]\ndata_dir = {:?}\n", host.path("data"));
        let refusal = |settings: &str| {
            fs::write(host.path(FILE), settings).unwrap();
            let mut serve = host.command(&format!(
                "serve --set admin.listen=off --set announce.udp_listen=[] --set announce.http_listen=['{}']",
                host.addr(6969)
            ));
            use_state_home(&mut serve, host.dir.path());
            let node = Process::spawn(serve);
            wait_until("it has ended or serves", || !node.is_alive() || http::try_get(host.addr(6969), "/").is_ok());
            assert!(!node.is_alive() && node.wait().code() == Some(2), "{}", node.log());
            node.log()
        };
        for settings in [&host.succeed("config"), &package] {
            let log = refusal(settings);
            assert!(log.contains("last-settings.toml") && log.contains("on purpose"), "{log}");
        }
        // The keys of an offline CA are usually outside the data directory.
        let keys = host.path(if host.id == "eu-1" { "data/authority" } else { "data/keys" });
        fs::rename(&keys, host.path("elsewhere")).unwrap();
        assert!(refusal(&package).contains("seeds"));
        fs::rename(host.path("elsewhere"), &keys).unwrap();

        fs::copy(host.path("data/last-settings.toml"), host.path(FILE)).unwrap();
    }

    // It knows that it is closed even without its tables and the others.
    let [eu, us] = &mut hosts;
    fs::remove_dir_all(us.path("data/tables")).unwrap();
    us.start();
    assert!(!serves(us, 1));
    eu.start();
    wait_for_cluster(&[eu, us]);
    assert!(!serves(eu, 1) && !serves(us, 1));
}

#[test]
#[ignore = "slow"]
fn commands_and_status_name_the_host_whose_file_closes_it() {
    let network = Network::loopback();
    let [eu, mut us] = form(&network, ["eu-1", "us-1"], "");
    eu.succeed("config set acl.mode=off");
    let open = us.read(FILE);
    restart_with(&mut us, &format!("{open}{CLOSED}"));
    let is_reported = || {
        let (code, status) = eu.run("status");
        code == 1 && status.contains("us-1 serves any torrent")
    };
    wait_until("status fails", is_reported);
    assert!(serves(&us, 1));

    let told = |command: &str, words: &str| wait_until(words, || eu.succeed(command).contains(words));
    told("config set acl.mode=off", "fails until the own settings of us-1");
    told("config unset acl.mode --dry-run", "On us-1, acl.mode changes from off to allow (");
    fs::write(us.path(FILE), open).unwrap();
    wait_until("the file agrees", || eu.run("status").0 == 0);
}

#[test]
#[ignore = "slow"]
fn closure_of_bootstrapped_nodes_is_unfinished_until_their_settings_have_it() {
    let network = Network::loopback();
    let mut hosts = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    let seed = hosts[0].addr(7071);
    let bootstrap = |host: &mut Host<'_>, flags: &str| {
        host.kill();
        let secret = host.path("secret");
        fs::write(&secret, "s".repeat(32)).unwrap();
        host.succeed(&host.setup(&format!("bootstrap --secret-file {} --seed {seed} {flags}", secret.display())));
        host.start();
    };
    bootstrap(&mut hosts[0], "--set acl.mode=allow");
    bootstrap(&mut hosts[1], "");
    wait_until("the command names us-1", || {
        let (code, text) = hosts[0].run("config set acl.mode=allow");
        code == 3 && text.contains("replaced: us-1.")
    });
    wait_until("us-1 is closed", || !serves(&hosts[1], 1));
    bootstrap(&mut hosts[1], "--set acl.mode=allow");
    wait_until("both are up", || hosts[0].members_up() == 2);
    wait_until("the command succeeds", || hosts[0].run("config set acl.mode=allow").0 == 0);
    // Its CA needs no backup, because the secret gives it again.
    wait_for_cluster(&hosts.each_ref());
    hosts[1].succeed("cluster leave");
}

#[test]
#[ignore = "slow"]
fn restored_issuer_with_a_stray_mode_closes_nobody_else() {
    let network = Network::loopback();
    let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    let token = eu.init("");
    wait_until("it is ready", || http::is_ok(eu.addr(7070), "/readyz"));
    let backup = eu.path("backup").display().to_string();
    eu.succeed(&format!("cluster backup {backup}"));
    us.join(&token);
    wait_for_cluster(&[&eu, &us]);

    us.kill();
    eu.kill();
    fs::remove_dir_all(eu.path("data")).unwrap();
    eu.succeed(&format!("cluster restore {backup}"));
    let stray = eu.read(FILE) + CLOSED;
    restart_with(&mut eu, &stray);
    wait_until("it takes itself for alone", || http::is_ok(eu.addr(7070), "/readyz"));
    // A closure would be stored at one of the next steps of the lifecycle, which are a second apart.
    sleep(Duration::from_secs(2));
    assert!(!eu.succeed("config show acl.mode").contains("was stored"));
    us.start();
    wait_until("status asks for a decision", || us.run("status").1.contains("tidings config set acl.mode=allow"));
    assert!(serves(&us, 1));
}
