//! The Route 53 provider against the moto emulator.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use tempfile::TempDir;
use tidings_testkit::binary::edge_command;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::route::free_tcp_addr;
use tidings_testkit::wait::wait_until;

use super::dns::{set_weights, two_regions};

const PRELUDE: &str = "import boto3, sys
client = boto3.client('route53', endpoint_url=sys.argv[1], region_name='us-east-1',
                      aws_access_key_id='id', aws_secret_access_key='secret')";

/// Creates a zone and prints its ID.
const CREATE_ZONE: &str = "
print(client.create_hosted_zone(Name='tracker.test', CallerReference='1')['HostedZone']['Id'].split('/')[-1])";

/// Prints the addresses with their weights.
const SHOW: &str = "
for set in client.list_resource_record_sets(HostedZoneId=sys.argv[2])['ResourceRecordSets']:
    if set['Type'] == 'A':
        print([record['Value'] for record in set['ResourceRecords']], set.get('Weight'))";

/// Replaces the addresses as another tool would, with different set identifiers.
const REPLACE: &str = "
sets = client.list_resource_record_sets(HostedZoneId=sys.argv[2])['ResourceRecordSets']
changes = [{'Action': 'DELETE', 'ResourceRecordSet': set} for set in sets if set['Type'] == 'A']
for at in range(2):
    changes.append({'Action': 'CREATE', 'ResourceRecordSet': {
        'Name': 'announce.tracker.test.', 'Type': 'A', 'SetIdentifier': f'other-{at}',
        'Weight': 7, 'TTL': 60, 'ResourceRecords': [{'Value': f'192.0.2.{at + 8}'}]}})
client.change_resource_record_sets(HostedZoneId=sys.argv[2], ChangeBatch={'Changes': changes})";

#[test]
#[ignore = "needs moto_server, moto_python"]
fn route53_applies_weighted_records() {
    let temporary = TempDir::new().unwrap();
    let dir = temporary.path();
    let port = free_tcp_addr().port();
    let mut server = Command::new("moto_server");
    server.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
    let _server = Process::logging_to(server, &dir.join("log"));
    wait_until("moto listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let url = format!("http://127.0.0.1:{port}");
    let python = |script: &str, arguments: &[&str]| {
        let script = format!("{PRELUDE}{script}");
        Command::new("moto_python").args(["-c", &script, &url]).args(arguments).succeed().trim().to_owned()
    };
    let zone = python(CREATE_ZONE, &[]);

    fs::write(dir.join("key"), "id secret").unwrap();
    let settings = two_regions(dir, &format!("route53 = {zone:?}"));
    let apply = || {
        let mut command = edge_command();
        command.args(["dns", "apply", "--config"]).arg(&settings).env("AWS_ENDPOINT_URL", &url);
        let (code, text) = command.outcome();
        assert_eq!(code, 0, "{text}");
        text
    };
    apply();
    assert_eq!(python(SHOW, &[&zone]), "['192.0.2.1', '192.0.2.2'] None");
    assert!(apply().contains("is up to date"));
    set_weights(dir, [90, 10]);
    apply();
    assert_eq!(python(SHOW, &[&zone]), "['192.0.2.1'] 90\n['192.0.2.2'] 10");
    assert!(apply().contains("is up to date"));
    python(REPLACE, &[&zone]);
    // New weights, because moto reports a conflict if the same change comes twice.
    set_weights(dir, [80, 20]);
    let mut adopt = edge_command();
    adopt.args(["dns", "apply", "--max-remove", "100", "--config"]).arg(&settings).env("AWS_ENDPOINT_URL", &url);
    let (code, text) = adopt.outcome();
    assert!(code == 0 && text.contains("- 192.0.2.9 (weight 7)"), "{text}");
    assert_eq!(python(SHOW, &[&zone]), "['192.0.2.1'] 80\n['192.0.2.2'] 20");
    set_weights(dir, [100, 0]);
    apply();
    assert_eq!(python(SHOW, &[&zone]), "['192.0.2.1'] None");
}
