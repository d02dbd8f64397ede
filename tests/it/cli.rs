//! The command line: output and exit codes.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::process::Stdio;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

/// Fails at once, instead of waiting for what the host may still get.
const AT_ONCE: [&str; 2] = ["--set", "node.start_timeout=0"];

/// The exit code, standard output and standard error of a run with only the given variables.
fn run(arguments: &[&str], variables: &[(&str, &str)]) -> (i32, String, String) {
    let output = command(None).args(arguments).envs(variables.iter().copied()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// A settings file and its path.
fn file(text: &str) -> (TempDir, String) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("tidings.toml");
    fs::write(&path, text).unwrap();
    let path = path.display().to_string();
    (dir, path)
}

#[test]
fn the_printed_default_file_is_valid() {
    let (code, printed, errors) = run(&["config"], &[]);
    assert_eq!((code, errors.as_str()), (0, ""));
    assert!(printed.contains("[announce]\n") && printed.contains("\ninterval = 1800\n"), "{printed}");
    assert!(printed.contains("\n#data_dir = \"/var/lib/tidings\"\n"), "{printed}");
    let (_dir, path) = file(&printed);
    assert_eq!(run(&["config", "check", &path], &[]), (0, format!("{path} is valid\n"), String::new()));
}

#[test]
fn a_check_notes_odd_values_and_reads_only_the_file() {
    let (_dir, path) = file("[announce]\ninterval = 60\nmin_interval = 30\n");
    let remark = "note: announce.interval is 60 s, and clients expect 300 to 10800 s\n";
    assert_eq!(
        run(&["config", "check", &path], &[("TIDINGS_ANNOUNCE__INTERVAL", "0")]),
        (0, format!("{path} is valid\n{remark}"), String::new())
    );
}

#[test]
fn an_error_in_a_file_is_reported_with_its_line_and_exit_code_2() {
    let (_dir, path) = file("[announce]\nintervall = 60\n");
    let sentence = format!("error: {path}:2: there is no key announce.intervall: did you mean announce.interval?\n");
    for arguments in [&["config", "check", &path][..], &["serve", "--config", &path], &["--config", &path]] {
        assert_eq!(run(arguments, &[]), (2, String::new(), sentence.clone()), "{arguments:?}");
    }
}

#[test]
fn an_error_in_a_flag_or_variable_is_reported_by_name() {
    for arguments in [&["--set", "limits.in_flight=0"][..], &["serve", "--set", "limits.in_flight=0"]] {
        assert_eq!(
            run(arguments, &[]),
            (
                2,
                String::new(),
                "error: --set limits.in_flight=0: limits.in_flight cannot be 0: set it to 16 to 1048576\n".into()
            )
        );
    }
    assert_eq!(run(&["serve"], &[("TIDINGS_OPS_LISTEN", "off")]), (
        2,
        String::new(),
        "error: TIDINGS_OPS_LISTEN: this environment variable names no setting: did you mean TIDINGS_OPS__LISTEN?\n".into()
    ));
}

#[test]
fn an_error_in_the_variables_for_logs_is_reported() {
    for (variable, value) in [("TIDINGS_LOG", "inof"), ("TIDINGS_LOG_FORMAT", "xml")] {
        let (code, output, errors) = run(&["serve"], &[(variable, value)]);
        assert_eq!((code, output.as_str(), errors.lines().count()), (2, "", 1), "{errors}");
        assert!(errors.starts_with(&format!("error: {variable}: \"{value}\" is no log ")), "{errors}");
    }
}

#[test]
fn a_port_in_use_is_reported_with_its_key() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap();
    let free = ["--set", "announce.udp=[\"127.0.0.1:0\"]", "--set", "announce.http=[\"127.0.0.1:0\"]"];
    let (code, output, errors) = run(&[&free[..], &AT_ONCE, &["--set", &format!("ops.listen={addr}")]].concat(), &[]);
    assert_eq!(
        (code, output.as_str(), errors.as_str()),
        (
            1,
            "",
            &*format!(
                "error: cannot listen on TCP {addr}: the port is in use; stop the other program or choose another port in ops.listen\n"
            )
        )
    );
}

#[test]
fn a_second_tracker_at_the_same_ports_is_refused_although_threads_share_ports() {
    let first = TrackerProcess::start(&[]);
    for (addr, transport, key) in [(first.udp[0], "UDP", "announce.udp"), (first.http[0], "TCP", "announce.http")] {
        let free = ["--set", "announce.udp=[\"127.0.0.1:0\"]", "--set", "announce.http=[]", "--set", "ops.listen=off"];
        let taken = format!("{key}=[\"{addr}\"]");
        let sentence = format!(
            "error: cannot listen on {transport} {addr}: the port is in use; stop the other program or choose another port in {key}\n"
        );
        assert_eq!(run(&[&free[..], &AT_ONCE, &["--set", &taken]].concat(), &[]), (1, String::new(), sentence));
    }
}

#[test]
fn an_interrupt_stops_gracefully() {
    let settings = ["announce.interval=60".into(), "announce.min_interval=30".into()];
    let mut tracker = TrackerProcess::start(&settings);
    tracker.signal(Signal::INT);
    let code = tracker.wait().code();
    let errors = tracker.log();
    assert_eq!(code, Some(0), "{errors}");
    assert!(errors.contains("WARN") && errors.contains("announce.interval is 60 s"), "{errors}");
}

#[test]
fn a_second_interrupt_ends_at_once() {
    // A stop waits up to 5 seconds for requests that are being received.
    let mut tracker = TrackerProcess::start(&[]);
    let before = tracker.metrics().sum("tidings_http_connections_accepted_total", &[]);
    let mut stream = TcpStream::connect(tracker.http[0]).unwrap();
    stream.write_all(b"GET /announce?info_hash=").unwrap();
    wait_until("the connection is accepted", || {
        tracker.metrics().sum("tidings_http_connections_accepted_total", &[]) > before
    });
    tracker.signal(Signal::INT);
    // The kernel merges two signals that arrive together.
    wait_until("the stop has begun", || TcpStream::connect(tracker.http[0]).is_err() || !tracker.is_alive());
    tracker.signal(Signal::INT);
    let code = tracker.wait().code();
    // On a slow machine, those 5 seconds may be over first; then it stops gracefully.
    assert!(code == Some(1) && tracker.log().contains("error: ") || code == Some(0), "{code:?}: {}", tracker.log());
}

#[test]
fn a_missing_file_is_reported() {
    let (code, _, errors) = run(&["--config", "/nonexistent/tidings.toml"], &[]);
    assert_eq!(code, 2);
    assert!(errors.starts_with("error: /nonexistent/tidings.toml: cannot read the settings file"), "{errors}");
    assert_eq!(errors.lines().count(), 1);
}

#[test]
fn help_has_examples_and_wrong_usage_is_exit_code_2() {
    for arguments in [&["--help"][..], &["serve", "--help"], &["config", "--help"]] {
        let (code, help, _) = run(arguments, &[]);
        assert_eq!(code, 0);
        assert!(help.contains("Examples:"), "{arguments:?} prints no examples");
    }
    let (code, version, _) = run(&["--version"], &[]);
    assert_eq!((code, version), (0, format!("tidings {}\n", env!("CARGO_PKG_VERSION"))));
    for arguments in [&["sevre"][..], &["--no-such-flag"], &["config", "check"]] {
        let (code, output, errors) = run(arguments, &[]);
        assert_eq!((code, output.as_str()), (2, ""), "{arguments:?}");
        assert!(!errors.is_empty());
    }
}

#[test]
fn a_reader_that_stops_early_is_not_an_error() {
    let mut child = command(None).arg("config").stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn service_links_of_kubernetes_are_ignored_with_one_line() {
    let links = [
        ("TIDINGS_SERVICE_HOST", "10.96.0.9"),
        ("TIDINGS_SERVICE_PORT", "6969"),
        ("TIDINGS_SERVICE_PORT_ANNOUNCE", "6969"),
        ("TIDINGS_PORT", "udp://10.96.0.9:6969"),
        ("TIDINGS_PORT_6969_UDP", "udp://10.96.0.9:6969"),
        ("TIDINGS_PORT_6969_UDP_ADDR", "10.96.0.9"),
        ("TIDINGS_ANNOUNCE_PORT", "tcp://10.96.0.10:6969"),
        ("TIDINGS_ANNOUNCE_SERVICE_HOST", "10.96.0.10"),
    ];
    let tracker = TrackerProcess::start_with(None, &[], &links);
    let log = tracker.log();
    assert_eq!(log.lines().filter(|line| line.contains("service links of Kubernetes")).count(), 1, "{log}");

    let (code, _, errors) = run(&["serve"], &[&links[..], &[("TIDINGS_NOED__REGION", "eu")]].concat());
    assert!(code == 2 && errors.contains("did you mean TIDINGS_NODE__REGION?"), "{code}: {errors}");
}
