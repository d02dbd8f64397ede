//! PowerDNS HTTP API provider. Supports weights through LUA records.
//!
//! The API has no conditional updates, so concurrent writers can overwrite each other.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use reqwest::{Client, Method, RequestBuilder};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::changeset::{ChangeSet, RecordChange, Records};
use super::records::{RecordKey, RecordSet, RecordType, unquote_txt};
use super::{DnsError, DnsServer, REQUEST_TIMEOUT};
use crate::http::{self, HttpError};

const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// Enables the evaluation of LUA records. Zone metadata can enable it too.
const LUA_SETTING: &str = "enable-lua-records";
/// Allows changing LUA records through the API. PowerDNS 4.9 does not have this setting, and 5.1 has it off by default.
const LUA_UPDATES_SETTING: &str = "enable-lua-record-updates";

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
#[derive(Debug, PartialEq, Deserialize, Serialize)]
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

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
struct Content {
    content: String,
    #[serde(default)]
    disabled: bool,
}

/// An entry of pdns.conf, or its default.
#[derive(Deserialize)]
struct Setting {
    name: String,
    value: String,
}

/// An item of a zone's metadata.
#[derive(Deserialize)]
struct Metadata {
    kind: String,
    metadata: Vec<String>,
}

impl RrSet {
    fn is_at(&self, name: &str) -> bool {
        self.name.trim_end_matches('.').eq_ignore_ascii_case(name)
    }
}

impl PowerDns {
    pub(crate) fn new(url: &str, zone: &str, key: &str) -> Result<Self, DnsError> {
        let url = url.trim_end_matches('/').to_owned();
        Ok(Self { url, zone: format!("{zone}."), key: key.to_owned(), client: http::client()? })
    }

    async fn zone(&self) -> Result<Zone, DnsError> {
        self.get(&format!("zones/{}", self.zone)).await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, DnsError> {
        let response = Self::send(self.request(Method::GET, path)).await?;
        serde_json::from_slice(&response).map_err(|_| DnsError::Malformed)
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let url = format!("{}/api/v1/servers/localhost/{path}", self.url);
        self.client.request(method, url).header("x-api-key", &self.key)
    }

    async fn send(request: RequestBuilder) -> Result<Vec<u8>, DnsError> {
        let exchange = async {
            let mut response = request.send().await.map_err(HttpError::from)?;
            let status = response.status();
            let mut body = Vec::new();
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

    /// PowerDNS stores LUA records even if it does not evaluate them, and then answers without any address.
    async fn check_weights(&self) -> Result<(), DnsError> {
        let settings: Vec<Setting> = self.get("config").await?;
        let setting = |name: &str| settings.iter().find(|setting| setting.name == name).map(|it| it.value.as_str());
        let is_on = |value: &str| !matches!(value, "no" | "off");
        if !setting(LUA_SETTING).is_some_and(is_on) {
            let metadata: Vec<Metadata> = self.get(&format!("zones/{}/metadata", self.zone)).await?;
            if !metadata.iter().any(|item| item.kind == "ENABLE-LUA-RECORDS" && item.metadata == ["1"]) {
                return Err(DnsError::LuaDisabled(LUA_SETTING));
            }
        }
        match setting(LUA_UPDATES_SETTING) {
            Some(value) if !is_on(value) => Err(DnsError::LuaDisabled(LUA_UPDATES_SETTING)),
            _ => Ok(()),
        }
    }

    async fn read(&self, names: &[String]) -> Result<Records, DnsError> {
        let zone = self.zone().await?;
        names.iter().try_fold(Records::new(), |mut records, name| {
            records.extend(read_name(name, &zone.rrsets)?);
            Ok(records)
        })
    }

    async fn serial(&self) -> Result<u32, DnsError> {
        Ok(self.zone().await?.serial)
    }

    /// The API has no preconditions, so this compares and then writes, which is not atomic.
    async fn update(&self, change_set: &ChangeSet, _serial: u32) -> Result<(), DnsError> {
        let zone = self.zone().await?;
        let mut rrsets = Vec::new();
        for name in change_set.expected().map(|(record, _)| &record.name).collect::<BTreeSet<_>>() {
            let before = read_name(name, &zone.rrsets)?;
            if change_set.expected().any(|(record, set)| record.name == *name && before.get(record) != set) {
                return Err(DnsError::Conflict);
            }
            let mut after = before.clone();
            for RecordChange { record, to, .. } in change_set.changes.iter().filter(|it| it.record.name == *name) {
                match to {
                    Some(set) => _ = after.insert(record.clone(), set.clone()),
                    None => _ = after.remove(record),
                }
            }
            rrsets.extend(patch(name, &before, &after, &zone.rrsets));
        }
        let request = self.request(Method::PATCH, &format!("zones/{}", self.zone));
        match Self::send(request.json(&serde_json::json!({ "rrsets": rrsets }))).await {
            Err(DnsError::Api(_, text)) if text.contains("Lua records is not allowed") => Err(DnsError::LuaReadOnly),
            result => result.map(drop),
        }
    }
}

/// Returns the RRsets that differ between two states of `name`, including the records in them that we do not manage.
///
/// Unchanged sets are left out, because PowerDNS 5.1 by default rejects any request that mentions the LUA set.
fn patch(name: &str, before: &Records, after: &Records, zone: &[RrSet]) -> Vec<RrSet> {
    let differing = sets(name, before).into_iter().zip(sets(name, after)).filter(|(before, after)| before != after);
    let complete = |(_, mut set): (RrSet, RrSet)| {
        if let Some(stored) = zone.iter().find(|stored| stored.is_at(name) && stored.kind == set.kind) {
            let is_foreign = |record: &&Content| {
                let is_other_lua = set.kind == "LUA" && read_lua(0, &record.content).is_none();
                is_other_lua || record.disabled && set.records.iter().all(|own| own.content != record.content)
            };
            let foreign: Vec<_> = stored.records.iter().filter(is_foreign).cloned().collect();
            if set.records.is_empty() {
                set.ttl = stored.ttl;
            }
            set.records.extend(foreign);
        }
        set.changetype = if set.records.is_empty() { "DELETE" } else { "REPLACE" }.into();
        set
    };
    differing.map(complete).collect()
}

/// Encodes the records of `name` as its A, AAAA, TXT and LUA sets, which may be empty.
fn sets(name: &str, records: &Records) -> Vec<RrSet> {
    let get = |kind| records.get(&RecordKey { name: name.to_owned(), kind });
    let rrset = |kind: String, ttl: Option<u32>, contents: Vec<String>| RrSet {
        name: format!("{name}."),
        kind,
        ttl: ttl.unwrap_or_default(),
        changetype: String::new(),
        records: contents.into_iter().map(|content| Content { content, disabled: false }).collect(),
    };
    let mut sets = Vec::new();
    let mut lua = Vec::new();
    let mut lua_ttl = None;
    for kind in RecordType::ALL {
        let mut plain = get(kind);
        if let Some(set) = plain.take_if(|set| !set.weights.is_empty()) {
            lua.push(format!("{kind} {}", lua_code(set)));
            lua_ttl = Some(set.ttl);
        }
        let text = |value: &String| if kind == RecordType::Txt { format!("\"{value}\"") } else { value.clone() };
        let contents = plain.iter().flat_map(|set| &set.values).map(text).collect();
        sets.push(rrset(kind.to_string(), plain.map(|set| set.ttl), contents));
    }
    sets.push(rrset("LUA".into(), lua_ttl, lua));
    sets
}

fn lua_code(set: &RecordSet) -> String {
    if let Some(code) = set.values.iter().find(|value| value.starts_with('"')) {
        return code.clone();
    }
    let choices: Vec<_> = set.weights.iter().map(|(value, weight)| format!("{{{weight},'{value}'}}")).collect();
    format!("\"pickwrandom({{{}}})\"", choices.join(","))
}

/// Extracts the records of `name`. Disabled records are not served, so they do not count.
fn read_name(name: &str, zone: &[RrSet]) -> Result<Records, DnsError> {
    let mut records = Records::new();
    for set in zone.iter().filter(|set| set.is_at(name)) {
        for Content { content, .. } in set.records.iter().filter(|record| !record.disabled) {
            let plain = |kind, value: &str| Some((kind, RecordSet::new(set.ttl, [value.to_owned()])));
            let found = match &*set.kind {
                "A" => plain(RecordType::A, content),
                "AAAA" => plain(RecordType::Aaaa, content),
                "TXT" => plain(RecordType::Txt, unquote_txt(content)),
                "LUA" => read_lua(set.ttl, content),
                "CNAME" | "ALIAS" => return Err(DnsError::Alias { name: name.to_owned(), target: content.clone() }),
                _ => None,
            };
            if let Some((kind, found)) = found {
                let key = RecordKey { name: name.to_owned(), kind };
                let merged = records.entry(key).or_insert_with(|| RecordSet::new(found.ttl, []));
                merged.values.extend(found.values);
                merged.weights.extend(found.weights);
            }
        }
    }
    Ok(records)
}

/// Parses a LUA record that returns addresses. Code that [`sets`] did not write becomes a single value of weight 0, so
/// that it appears in the diff.
fn read_lua(ttl: u32, content: &str) -> Option<(RecordType, RecordSet)> {
    let (kind, code) = content.split_once(' ')?;
    let kind = [RecordType::A, RecordType::Aaaa].into_iter().find(|other| other.to_string() == kind)?;
    let choices = code.strip_prefix("\"pickwrandom({{").and_then(|code| code.strip_suffix("}})\""));
    let choice = |text: &str| {
        let (weight, value) = text.split_once(',')?;
        Some((value.trim_matches('\'').to_owned(), weight.parse().ok()?))
    };
    let weights = choices.and_then(|choices| choices.split("},{").map(choice).collect::<Option<BTreeMap<_, _>>>());
    let weights = weights.unwrap_or_else(|| [(code.to_owned(), 0)].into());
    Some((kind, RecordSet { ttl, values: weights.keys().cloned().collect(), weights }))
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
        assert_eq!(read_name(name, &sets).unwrap(), records);
        let (kind, other) = read_lua(30, "A \"ifportup(443, {'192.0.2.1'})\"").unwrap();
        assert!(kind == RecordType::A && other.values.iter().any(|value| value.contains("ifportup")), "{other:?}");
    }

    #[test]
    fn patch_has_only_changed_sets_and_keeps_foreign_records() {
        let zone: Vec<RrSet> = serde_json::from_value(serde_json::json!([
            {"name": "t.", "type": "A", "ttl": 30, "records": [
                {"content": "192.0.2.1"}, {"content": "192.0.2.9", "disabled": true},
            ]},
            {"name": "t.", "type": "LUA", "ttl": 60, "records": [{"content": "LOC \"latlonloc()\""}]},
        ]))
        .unwrap();
        let before = read_name("t", &zone).unwrap();
        let patched = |weights: &[(&str, u8)]| {
            let mut set = RecordSet::new(30, ["192.0.2.2".to_owned()]);
            set.weights = weights.iter().map(|(value, weight)| ((*value).to_owned(), *weight)).collect();
            let after = Records::from([(RecordKey { name: "t".into(), kind: RecordType::A }, set)]);
            let records = patch("t", &before, &after, &zone).into_iter().flat_map(|set| set.records);
            records.map(|record| record.content).collect::<Vec<_>>()
        };
        assert_eq!(patched(&[]), ["192.0.2.2", "192.0.2.9"]);
        let weighted = ["192.0.2.9", "A \"pickwrandom({{5,'192.0.2.2'}})\"", "LOC \"latlonloc()\""];
        assert_eq!(patched(&[("192.0.2.2", 5)]), weighted);
    }
}
