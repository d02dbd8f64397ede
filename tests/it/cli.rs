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

/// Disables startup retries, and avoids a warning on hosts with a low open file limit.
const FAIL_FAST: [&str; 3] =
    ["--set=node.startup_timeout=0s", "--set=limits.max_http_connections=256", "--set=node.data_dir=off"];

/// Runs the binary with only the given environment. Returns the exit code, standard output and standard error.
pub fn run(arguments: &[&str], variables: &[(&str, &str)]) -> (i32, String, String) {
    let output = command(None).args(arguments).envs(variables.iter().copied()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Writes a temporary settings file and returns its path.
pub fn file(text: &str) -> (TempDir, String) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("tidings.toml");
    fs::write(&path, text).unwrap();
    let path = path.display().to_string();
    (dir, path)
}

#[test]
fn default_settings_file_is_valid() {
    for arguments in [&["config"][..], &["config", "--all"]] {
        let (code, printed, errors) = run(arguments, &[]);
        assert_eq!((code, errors.as_str()), (0, ""));
        assert!(printed.contains("[announce]\n") && printed.contains("\ninterval = \"30m\"\n"), "{printed}");
        assert!(printed.contains("\ndata_dir = \"auto\"\n"), "{printed}");
        assert_eq!(printed.contains("\n[limits]\n"), arguments.contains(&"--all"), "{printed}");
        let (_dir, path) = file(&printed);
        assert_eq!(run(&["config", "check", &path], &[]), (0, format!("{path} is valid\n"), String::new()));
    }
}

#[test]
fn config_check_warns() {
    let (_dir, path) = file("[announce]\ninterval = \"60s\"\nmin_interval = \"30s\"\n");
    let remark = "note: announce.interval is 1m, but clients expect 5m to 3h\n";
    assert_eq!(run(&["config", "check", &path], &[]), (0, format!("{path} is valid\n{remark}"), String::new()));
}

#[test]
fn file_errors_report_line_number() {
    let (_dir, path) = file("[announce]\nintervall = 60\n");
    let message = format!("error: {path}:2: unknown key announce.intervall: did you mean announce.interval?\n");
    for arguments in [&["config", "check", &path][..], &["serve", "--config", &path], &["--config", &path]] {
        assert_eq!(run(arguments, &[]), (2, String::new(), message.clone()), "{arguments:?}");
    }
}

#[test]
fn override_errors_name_their_source() {
    for arguments in [&["--set", "limits.max_in_flight=0"][..], &["serve", "--set", "limits.max_in_flight=0"]] {
        assert_eq!(
            run(arguments, &[]),
            (
                2,
                String::new(),
                "error: --set limits.max_in_flight=0: limits.max_in_flight cannot be 0: \
                 expected 16 to 1048576, for example 16384\n"
                    .into()
            )
        );
    }
    assert_eq!(
        run(&["serve"], &[("TIDINGS_ADMIN_LISTEN", "off")]),
        (
            2,
            String::new(),
            "error: TIDINGS_ADMIN_LISTEN: unknown setting: did you mean TIDINGS_ADMIN__LISTEN?\n".into()
        )
    );
}

#[test]
fn rejects_invalid_log_variables() {
    for (variable, value) in [("TIDINGS_LOG", "inof"), ("TIDINGS_LOG_FORMAT", "xml")] {
        let (code, output, errors) = run(&["serve"], &[(variable, value)]);
        assert_eq!((code, output.as_str(), errors.lines().count()), (2, "", 1), "{errors}");
        assert!(errors.starts_with(&format!("error: {variable}: invalid log ")), "{errors}");
    }
}

#[test]
fn port_conflict_names_the_setting() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap();
    let free = ["--set", "announce.udp_listen=[\"127.0.0.1:0\"]", "--set", "announce.http_listen=[\"127.0.0.1:0\"]"];
    let (code, output, errors) =
        run(&[&free[..], &FAIL_FAST, &["--set", &format!("admin.listen={addr}")]].concat(), &[("TIDINGS_LOG", "warn")]);
    assert_eq!(
        (code, output.as_str(), errors.as_str()),
        (
            1,
            "",
            &*format!(
                "error: cannot listen on TCP {addr}: the port is in use; \
                 stop the other program or choose another port in admin.listen\n"
            )
        )
    );
}

#[test]
fn detects_port_conflict_despite_reuseport() {
    let first = TrackerProcess::start(&[]);
    for (addr, transport, key) in
        [(first.udp[0], "UDP", "announce.udp_listen"), (first.http[0], "TCP", "announce.http_listen")]
    {
        let free = [
            "--set",
            "announce.udp_listen=[\"127.0.0.1:0\"]",
            "--set",
            "announce.http_listen=[]",
            "--set",
            "admin.listen=off",
        ];
        let taken = format!("{key}=[\"{addr}\"]");
        let message = format!(
            "error: cannot listen on {transport} {addr}: the port is in use; \
             stop the other program or choose another port in {key}\n"
        );
        assert_eq!(
            run(&[&free[..], &FAIL_FAST, &["--set", &taken]].concat(), &[("TIDINGS_LOG", "warn")]),
            (1, String::new(), message)
        );
    }
}

#[test]
fn interrupt_stops_gracefully() {
    let settings = ["announce.interval=60s".into(), "announce.min_interval=30s".into()];
    let tracker = TrackerProcess::start(&settings);
    tracker.signal(Signal::INT);
    let code = tracker.wait().code();
    let errors = tracker.log();
    assert_eq!(code, Some(0), "{errors}");
    assert!(errors.contains("WARN") && errors.contains("announce.interval is 1m"), "{errors}");
}

#[test]
fn second_interrupt_forces_exit() {
    // A partial request delays graceful shutdown by up to 5 seconds.
    let tracker = TrackerProcess::start(&[]);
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
    assert!(code == Some(1) && tracker.log().contains("error: forced exit"), "{code:?}: {}", tracker.log());
}

#[test]
fn reports_missing_settings_file() {
    let (code, _, errors) = run(&["--config", "/nonexistent/tidings.toml"], &[]);
    assert_eq!(code, 2);
    assert!(errors.starts_with("error: /nonexistent/tidings.toml: cannot read the configuration file"), "{errors}");
    assert_eq!(errors.lines().count(), 1);
}

#[test]
fn help_version_and_usage_errors() {
    for arguments in [&["--help"][..], &["serve", "--help"], &["config", "--help"]] {
        let (code, help, _) = run(arguments, &[]);
        assert_eq!(code, 0);
        assert!(help.contains("Examples:"), "{arguments:?} prints no examples");
    }
    let (code, version, _) = run(&["--version"], &[]);
    assert_eq!((code, version), (0, format!("tidings {}\n", env!("CARGO_PKG_VERSION"))));
    for arguments in [&["sevre"][..], &["--no-such-flag"], &["config", "set"]] {
        let (code, output, errors) = run(arguments, &[]);
        assert_eq!((code, output.as_str()), (2, ""), "{arguments:?}");
        assert!(!errors.is_empty());
    }
}

#[test]
fn broken_pipe_is_not_an_error() {
    let mut child = command(None).arg("config").stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn warns_once_of_variables_such_as_kubernetes_service_links() {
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
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("ignoring variables")).collect();
    let [warning] = warnings[..] else { panic!("{log}") };
    assert!(warning.contains("WARN") && links.iter().all(|(name, _)| warning.contains(name)), "{log}");
    assert!(!log.contains("10.96.0."), "{log}");

    let (code, _, errors) = run(&["serve"], &[&links[..], &[("TIDINGS_NOED__REGION", "eu")]].concat());
    assert!(code == 2 && errors.contains("did you mean TIDINGS_NODE__REGION?"), "{code}: {errors}");
}

#[test]
fn emergency_rejects_subsecond_durations() {
    for duration in ["0s", "1ms", "999ms"] {
        let args = [
            "cluster",
            "emergency",
            "start",
            "--for",
            duration,
            "--reason",
            "test",
            "--by",
            "ann",
            "--admin",
            "127.0.0.1:1",
        ];
        let output = tidings_testkit::binary::command(None).args(args).output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert_eq!(String::from_utf8_lossy(&output.stderr), "error: --for must be at least 1s\n");
    }
}
