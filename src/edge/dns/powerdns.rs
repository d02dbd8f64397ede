//! PowerDNS HTTP API provider. Supports weights through LUA records.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use reqwest::{Client, Method, RequestBuilder};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::changeset::{ChangeSet, RecordChange, Records};
use super::error::{DnsError, REQUEST_TIMEOUT};
use super::records::{RecordKey, RecordSet, RecordType};
use super::server::DnsServer;
use crate::http::{self, HttpError};

const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// One zone on a PowerDNS server.
pub(crate) struct PowerDns {
    /// Base URL of the API.
    url: String,
    zone: String,
    key: String,
    client: Client,
}

#[derive(Deserialize)]
struct Zone {
    serial: u32,
    rrsets: Vec<RrSet>,
}

/// An RRset in the API's JSON format.
#[derive(Debug, Deserialize, Serialize)]
struct RrSet {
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
    pub(crate) fn new(url: &str, zone: &str, key: &str) -> Result<Self, DnsError> {
        let url = url.trim_end_matches('/').to_owned();
        Ok(Self { url, zone: format!("{zone}."), key: key.to_owned(), client: http::client()? })
    }

    async fn zone(&self) -> Result<Zone, DnsError> {
        let response = Self::send(self.request(Method::GET)).await?;
        serde_json::from_slice(&response).map_err(|_| DnsError::Malformed)
    }

    fn request(&self, method: Method) -> RequestBuilder {
        let url = format!("{}/api/v1/servers/localhost/zones/{}", self.url, self.zone);
        self.client.request(method, url).header("x-api-key", &self.key)
    }

    async fn send(request: RequestBuilder) -> Result<Vec<u8>, DnsError> {
        let exchange = async {
            let mut response = request.send().await.map_err(HttpError::from)?;
            let (status, mut body) = (response.status(), Vec::new());
            while let Some(chunk) = response.chunk().await.map_err(HttpError::from)? {
                if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                    return Err(DnsError::TooLarge);
                }
                body.extend_from_slice(&chunk);
            }
            if status.is_success() {
                return Ok(body);
            }
            Err(DnsError::Api(status, String::from_utf8_lossy(&body).chars().take(200).collect()))
        };
        timeout(REQUEST_TIMEOUT, exchange).await.map_err(|_| DnsError::Timeout)?
    }
}

#[async_trait]
impl DnsServer for PowerDns {
    fn name(&self) -> String {
        self.url.clone()
    }

    fn supports_weights(&self) -> bool {
        true
    }

    fn supports_cas(&self) -> bool {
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

    /// The API has no preconditions, so this compares and then writes, which is not atomic.
    async fn update(&self, change_set: &ChangeSet, _serial: u32) -> Result<(), DnsError> {
        let changed = change_set.changes.iter().map(|RecordChange { record, from, .. }| (record, from.as_ref()));
        let expected = || changed.clone().chain(change_set.unchanged.iter().map(|(record, set)| (record, Some(set))));
        let names: BTreeSet<String> = expected().map(|(record, _)| record.name.clone()).collect();
        let mut current = self.read(&names.iter().cloned().collect::<Vec<_>>()).await?;
        if expected().any(|(record, set)| current.get(record) != set) {
            return Err(DnsError::Conflict);
        }
        for RecordChange { record, to, .. } in &change_set.changes {
            match to {
                Some(set) => _ = current.insert(record.clone(), set.clone()),
                None => _ = current.remove(record),
            }
        }
        // Rewrite all types of each name, because addresses can move between A/AAAA and LUA records.
        let changed: BTreeSet<&String> = change_set.changes.iter().map(|change| &change.record.name).collect();
        let rrsets: Vec<RrSet> = changed.into_iter().flat_map(|name| sets(name, &current)).collect();
        let body = serde_json::json!({ "rrsets": rrsets });
        Self::send(self.request(Method::PATCH).json(&body)).await.map(|_| ())
    }
}

/// Encodes all records of `name` as RRset changes.
fn sets(name: &str, records: &Records) -> Vec<RrSet> {
    let get = |kind| records.get(&RecordKey { name: name.to_owned(), kind });
    let is_weighted = |kind: &RecordType| get(*kind).is_some_and(|set| !set.weights.is_empty());
    let [mut plain, lua]: [Vec<RecordType>; 2] =
        [false, true].map(|lua| RecordType::ALL.into_iter().filter(|kind| is_weighted(kind) == lua).collect());
    plain.retain(|kind| get(*kind).is_some());
    let set = |kind: String, ttl, contents: Vec<String>| RrSet {
        name: format!("{name}."),
        kind,
        ttl,
        changetype: if contents.is_empty() { "DELETE" } else { "REPLACE" }.into(),
        records: contents.into_iter().map(|content| Content { content }).collect(),
    };
    let ttl = |kinds: &[RecordType]| kinds.iter().filter_map(|kind| get(*kind)).map(|set| set.ttl).min().unwrap_or(0);
    let mut sets = Vec::new();
    for kind in RecordType::ALL {
        let values = get(kind).filter(|_| plain.contains(&kind)).map(|set| set.values.iter());
        let text = |value: &String| if kind == RecordType::Txt { format!("{value:?}") } else { value.clone() };
        sets.push(set(kind.to_string(), ttl(&[kind]), values.into_iter().flatten().map(text).collect()));
    }
    let choice = |kind: &RecordType| {
        let set = get(*kind)?;
        let weight = |value: &String| set.weights.get(value).copied().unwrap_or_default();
        let choices: Vec<_> = set.values.iter().map(|value| format!("{{{},'{value}'}}", weight(value))).collect();
        Some(format!("{kind} \"pickwrandom({{{}}})\"", choices.join(",")))
    };
    sets.push(set("LUA".into(), ttl(&lua), lua.iter().filter_map(choice).collect()));
    sets
}

fn read_set(name: &str, set: RrSet) -> Vec<(RecordKey, RecordSet)> {
    let record = |kind| RecordKey { name: name.to_owned(), kind };
    let contents = set.records.into_iter().map(|record| record.content);
    match &*set.kind {
        "A" => vec![(record(RecordType::A), RecordSet::new(set.ttl, contents))],
        "AAAA" => vec![(record(RecordType::Aaaa), RecordSet::new(set.ttl, contents))],
        "TXT" => {
            let texts = contents.map(|text| text.trim_matches('"').replace("\" \"", "").replace("\\\"", "\""));
            vec![(record(RecordType::Txt), RecordSet::new(set.ttl, texts))]
        }
        "LUA" => {
            contents.filter_map(|content| read_lua(set.ttl, &content)).map(|(kind, set)| (record(kind), set)).collect()
        }
        _ => Vec::new(),
    }
}

/// Parses a LUA record written by [`sets`]. Other code becomes a plain value, so that it appears in the diff.
fn read_lua(ttl: u32, content: &str) -> Option<(RecordType, RecordSet)> {
    let (kind, code) = content.split_once(' ')?;
    let kind = RecordType::ALL.into_iter().find(|other| other.to_string() == kind)?;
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
    fn record_sets_round_trip() {
        let name = "tracker.example.org";
        let record = |kind| RecordKey { name: name.into(), kind };
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let mut weighted = RecordSet::new(30, texts(&["192.0.2.1", "192.0.2.2"]));
        weighted.weights = [("192.0.2.1".to_owned(), 90), ("192.0.2.2".to_owned(), 10)].into();
        let records = Records::from([
            (record(RecordType::A), weighted),
            (record(RecordType::Aaaa), RecordSet::new(30, texts(&["2001:db8::1"]))),
            (record(RecordType::Txt), RecordSet::new(30, texts(&["BITTORRENT UDP:6969"]))),
        ]);
        let sets = sets(name, &records);
        let lua = sets.iter().find(|set| set.kind == "LUA").unwrap();
        assert_eq!(lua.records[0].content, "A \"pickwrandom({{90,'192.0.2.1'},{10,'192.0.2.2'}})\"");
        let read: Records =
            sets.into_iter().filter(|set| !set.records.is_empty()).flat_map(|set| read_set(name, set)).collect();
        assert_eq!(read, records);
        let (kind, other) = read_lua(30, "A \"ifportup(443, {'192.0.2.1'})\"").unwrap();
        assert!(kind == RecordType::A && other.values.iter().any(|value| value.contains("ifportup")), "{other:?}");
    }
}
