//! Amazon Route 53, as moto imitates it.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use tempfile::TempDir;

use tidings_testkit::binary::command;
use tidings_testkit::skipped::{missing_program, skipped};
use tidings_testkit::wait::wait_until;

use super::dns::{said, two_regions, want};
use super::sites::Process;

/// Makes a zone, and prints its id.
const MAKE: &str = "import boto3, sys
client = boto3.client('route53', endpoint_url=sys.argv[1], region_name='us-east-1', aws_access_key_id='id', aws_secret_access_key='secret')
print(client.create_hosted_zone(Name='tracker.test', CallerReference='1')['HostedZone']['Id'].split('/')[-1])";

/// Prints the addresses with their weights.
const SHOW: &str = "import boto3, sys
client = boto3.client('route53', endpoint_url=sys.argv[1], region_name='us-east-1', aws_access_key_id='id', aws_secret_access_key='secret')
for set in client.list_resource_record_sets(HostedZoneId=sys.argv[2])['ResourceRecordSets']:
    if set['Type'] == 'A':
        print([record['Value'] for record in set['ResourceRecords']], set.get('Weight'))";

/// Replaces the addresses with one that another program might have set, with an identifier of its own.
const REPLACE: &str = "import boto3, sys
client = boto3.client('route53', endpoint_url=sys.argv[1], region_name='us-east-1', aws_access_key_id='id', aws_secret_access_key='secret')
sets = client.list_resource_record_sets(HostedZoneId=sys.argv[2])['ResourceRecordSets']
changes = [{'Action': 'DELETE', 'ResourceRecordSet': set} for set in sets if set['Type'] == 'A']
for at in range(2):
    changes.append({'Action': 'CREATE', 'ResourceRecordSet': {'Name': 'announce.tracker.test.', 'Type': 'A', 'SetIdentifier': f'other-{at}',
        'Weight': 7, 'TTL': 60, 'ResourceRecords': [{'Value': f'192.0.2.{at + 8}'}]}})
client.change_resource_record_sets(HostedZoneId=sys.argv[2], ChangeBatch={'Changes': changes})";

#[test]
fn route_53_shares_clients_out() {
    if let Some(missing) = missing_program("moto_server") {
        return skipped("route_53_shares_clients_out", &missing);
    }
    let temporary = TempDir::new().unwrap();
    let dir = temporary.path();
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let mut server = Command::new("moto_server");
    server.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
    let _server = Process::spawn(server, &dir.join("log"));
    wait_until("moto listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let url = format!("http://127.0.0.1:{port}");
    let python = |script: &str, arguments: &[&str]| {
        let output = Command::new("moto_python").args(["-c", script, &url]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let zone = python(MAKE, &[]);

    fs::write(dir.join("key"), "id secret").unwrap();
    let settings = two_regions(dir, &format!("route53 = {zone:?}"));
    let apply = || {
        let mut command = command(None);
        command.args(["edge", "dns", "apply", "--config"]).arg(&settings).env("AWS_ENDPOINT_URL", &url);
        let (code, text) = said(&command.output().unwrap());
        assert_eq!(code, Some(0), "{text}");
        text
    };
    apply();
    assert_eq!(python(SHOW, &[&zone]), "['192.0.2.1', '192.0.2.2'] None");
    assert!(apply().contains("has the records"));
    want(dir, [90, 10]);
    apply();
    assert_eq!(python(SHOW, &[&zone]), "['192.0.2.1'] 90\n['192.0.2.2'] 10");
    assert!(apply().contains("has the records"));
    python(REPLACE, &[&zone]);
    // New weights, because moto reports a conflict if the same change comes twice.
    want(dir, [80, 20]);
    let mut adopt = command(None);
    adopt
        .args(["edge", "dns", "apply", "--most-removed", "100", "--config"])
        .arg(&settings)
        .env("AWS_ENDPOINT_URL", &url);
    let (code, text) = said(&adopt.output().unwrap());
    assert!(code == Some(0) && text.contains("- 192.0.2.9 (weight 7)"), "{text}");
    assert_eq!(python(SHOW, &[&zone]), "['192.0.2.1'] 80\n['192.0.2.2'] 20");
    want(dir, [100, 0]);
    apply();
    assert_eq!(python(SHOW, &[&zone]), "['192.0.2.1'] None");
}
