//! The HTTP API of PowerDNS, which, unlike updates, can divide clients among addresses (with LUA records).

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::error::{DEADLINE, DnsError};
use super::plan::{Change, Plan, Records};
use super::records::{Kind, Record, RecordSet};
use super::server::DnsServer;
use crate::https::{HttpsClient, https_client};

/// The longest answer that is read, in bytes.
const MAX_ANSWER: usize = 16 << 20;

/// A zone at a server.
pub struct PowerDns {
    /// Of the API, as in the settings.
    pub url: String,
    zone: String,
    key: String,
    client: HttpsClient,
}

#[derive(Deserialize)]
struct Zone {
    serial: u32,
    rrsets: Vec<Set>,
}

/// The records of a name and type.
#[derive(Debug, Deserialize, Serialize)]
struct Set {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    ttl: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    changetype: String,
    records: Vec<Content>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Content {
    content: String,
}

impl PowerDns {
    /// # Errors
    /// When there are no root certificates.
    pub fn new(url: &str, zone: &str, key: &str) -> Result<Self, DnsError> {
        let url = url.trim_end_matches('/').to_owned();
        Ok(Self { url, zone: format!("{zone}."), key: key.to_owned(), client: https_client()? })
    }

    async fn zone(&self) -> Result<Zone, DnsError> {
        let answer = self.request(Method::GET, Bytes::new()).await?;
        serde_json::from_slice(&answer).map_err(|_| DnsError::Malformed)
    }

    async fn request(&self, method: Method, body: Bytes) -> Result<Bytes, DnsError> {
        let uri = format!("{}/api/v1/servers/localhost/zones/{}", self.url, self.zone);
        let request = Request::builder().method(method).uri(&uri).header("x-api-key", &self.key);
        let request = request.header("content-type", "application/json").body(Full::new(body));
        let request = request.map_err(|_| DnsError::Value(uri))?;
        let exchange = async {
            let answer = self.client.request(request).await.map_err(std::io::Error::other)?;
            let status = answer.status();
            let body = Limited::new(answer.into_body(), MAX_ANSWER).collect().await.map_err(|_| DnsError::Malformed)?;
            let body = body.to_bytes();
            if status.is_success() {
                return Ok(body);
            }
            Err(DnsError::Api(status, String::from_utf8_lossy(&body).chars().take(200).collect()))
        };
        timeout(DEADLINE, exchange).await.map_err(|_| DnsError::Late)?
    }
}

#[async_trait]
impl DnsServer for PowerDns {
    fn name(&self) -> String {
        self.url.clone()
    }

    fn has_weights(&self) -> bool {
        true
    }

    fn compares(&self) -> bool {
        false
    }

    async fn read(&self, names: &[String]) -> Result<Records, DnsError> {
        let mut records = Records::new();
        for set in self.zone().await?.rrsets {
            let Some(name) = names.iter().find(|name| set.name.trim_end_matches('.').eq_ignore_ascii_case(name)) else {
                continue;
            };
            records.extend(read_set(name, set));
        }
        Ok(records)
    }

    async fn serial(&self) -> Result<u32, DnsError> {
        Ok(self.zone().await?.serial)
    }

    /// The API takes no preconditions, so the records are compared right before the change.
    async fn update(&self, plan: &Plan, _serial: u32) -> Result<(), DnsError> {
        let changed = plan.changes.iter().map(|Change { record, from, .. }| (record, from.as_ref()));
        let expected = || changed.clone().chain(plan.unchanged.iter().map(|(record, set)| (record, Some(set))));
        let names: BTreeSet<String> = expected().map(|(record, _)| record.name.clone()).collect();
        let mut current = self.read(&names.iter().cloned().collect::<Vec<_>>()).await?;
        if expected().any(|(record, set)| current.get(record) != set) {
            return Err(DnsError::Conflict);
        }
        for Change { record, to, .. } in &plan.changes {
            match to {
                Some(set) => _ = current.insert(record.clone(), set.clone()),
                None => _ = current.remove(record),
            }
        }
        // All types of these names at once, as addresses may move between records of their own type and LUA records.
        let changed: BTreeSet<&String> = plan.changes.iter().map(|change| &change.record.name).collect();
        let rrsets: Vec<Set> = changed.into_iter().flat_map(|name| sets(name, &current)).collect();
        let body = serde_json::json!({ "rrsets": rrsets }).to_string();
        self.request(Method::PATCH, body.into()).await.map(|_| ())
    }
}

/// The sets that a name needs for these records.
fn sets(name: &str, records: &Records) -> Vec<Set> {
    let get = |kind| records.get(&Record { name: name.to_owned(), kind });
    let has_weights = |kind: &Kind| get(*kind).is_some_and(|set| !set.weights.is_empty());
    let [mut plain, lua]: [Vec<Kind>; 2] =
        [false, true].map(|lua| Kind::ALL.into_iter().filter(|kind| has_weights(kind) == lua).collect());
    plain.retain(|kind| get(*kind).is_some());
    let set = |kind: String, ttl, contents: Vec<String>| Set {
        name: format!("{name}."),
        kind,
        ttl,
        changetype: if contents.is_empty() { "DELETE" } else { "REPLACE" }.into(),
        records: contents.into_iter().map(|content| Content { content }).collect(),
    };
    let ttl = |kinds: &[Kind]| kinds.iter().filter_map(|kind| get(*kind)).map(|set| set.ttl).min().unwrap_or(0);
    let mut sets = Vec::new();
    for kind in Kind::ALL {
        let values = get(kind).filter(|_| plain.contains(&kind)).map(|set| set.values.iter());
        let text = |value: &String| if kind == Kind::Txt { format!("{value:?}") } else { value.clone() };
        sets.push(set(kind.to_string(), ttl(&[kind]), values.into_iter().flatten().map(text).collect()));
    }
    let choice = |kind: &Kind| {
        let set = get(*kind)?;
        let weight = |value: &String| set.weights.get(value).copied().unwrap_or_default();
        let choices: Vec<_> = set.values.iter().map(|value| format!("{{{},'{value}'}}", weight(value))).collect();
        Some(format!("{kind} \"pickwrandom({{{}}})\"", choices.join(",")))
    };
    sets.push(set("LUA".into(), ttl(&lua), lua.iter().filter_map(choice).collect()));
    sets
}

fn read_set(name: &str, set: Set) -> Vec<(Record, RecordSet)> {
    let record = |kind| Record { name: name.to_owned(), kind };
    let contents = set.records.into_iter().map(|record| record.content);
    match &*set.kind {
        "A" => vec![(record(Kind::A), RecordSet::new(set.ttl, contents))],
        "AAAA" => vec![(record(Kind::Aaaa), RecordSet::new(set.ttl, contents))],
        "TXT" => {
            let texts = contents.map(|text| text.trim_matches('"').replace("\" \"", "").replace("\\\"", "\""));
            vec![(record(Kind::Txt), RecordSet::new(set.ttl, texts))]
        }
        "LUA" => {
            contents.filter_map(|content| read_lua(set.ttl, &content)).map(|(kind, set)| (record(kind), set)).collect()
        }
        _ => Vec::new(),
    }
}

/// The inverse of what [`sets`] writes. Any other code is returned as a value, so that it is shown before it is replaced.
fn read_lua(ttl: u32, content: &str) -> Option<(Kind, RecordSet)> {
    let (kind, code) = content.split_once(' ')?;
    let kind = Kind::ALL.into_iter().find(|other| other.to_string() == kind)?;
    let choices = code.strip_prefix("\"pickwrandom({{").and_then(|code| code.strip_suffix("}})\""));
    let choice = |text: &str| {
        let (weight, value) = text.split_once(',')?;
        Some((value.trim_matches('\'').to_owned(), weight.parse().ok()?))
    };
    let weights = choices.and_then(|choices| choices.split("},{").map(choice).collect::<Option<BTreeMap<_, _>>>());
    Some((
        kind,
        match weights {
            Some(weights) => RecordSet { ttl, values: weights.keys().cloned().collect(), weights },
            None => RecordSet::new(ttl, [code.to_owned()]),
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let name = "tracker.example.org";
        let record = |kind| Record { name: name.into(), kind };
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let mut weighted = RecordSet::new(30, texts(&["192.0.2.1", "192.0.2.2"]));
        weighted.weights = [("192.0.2.1".to_owned(), 90), ("192.0.2.2".to_owned(), 10)].into();
        let records = Records::from([
            (record(Kind::A), weighted),
            (record(Kind::Aaaa), RecordSet::new(30, texts(&["2001:db8::1"]))),
            (record(Kind::Txt), RecordSet::new(30, texts(&["BITTORRENT UDP:6969"]))),
        ]);
        let sets = sets(name, &records);
        let lua = sets.iter().find(|set| set.kind == "LUA").unwrap();
        assert_eq!(lua.records[0].content, "A \"pickwrandom({{90,'192.0.2.1'},{10,'192.0.2.2'}})\"");
        let read: Records =
            sets.into_iter().filter(|set| !set.records.is_empty()).flat_map(|set| read_set(name, set)).collect();
        assert_eq!(read, records);
        let (kind, other) = read_lua(30, "A \"ifportup(443, {'192.0.2.1'})\"").unwrap();
        assert!(kind == Kind::A && other.values.iter().any(|value| value.contains("ifportup")), "{other:?}");
    }
}
