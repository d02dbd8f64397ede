//! `/api/v1/settings`: shows the settings in force, and changes those that the cluster stores.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use humantime::format_duration;
use serde_json::Value;
use tidings_api::{
    Copies, Setting, SettingChange, SettingsEffect, SettingsReport, SettingsRequest, ValueChange,
    check_note, setting_text,
};
use tidings_config::{ACL_MODE, AccessMode, Origin, STORABLE, Settings, otel_variables};
use tidings_protocol::health_check;
use tidings_tracker::metadata::Audit;
use tidings_tracker::router::FullScrapes;
use tidings_tracker::tables::settings::{Changes, Current, TABLE};
use tokio::time::timeout;

use super::{ApiError, AuthResponses, Authorized, Bearer, BodyResponses, LimitedBody, blocking, parse_object};
use crate::context::Context;
use crate::members;
use crate::response::ok;
use crate::state::SharedState;

/// Closing waits this long for the number of swarms that it refuses.
const COUNT_TIMEOUT: Duration = Duration::from_millis(1500);
/// A preview may take longer, because nothing waits for it.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(4);

/// Get the settings in force on this node, and where each comes from.
#[utoipa::path(get, path = "/api/v1/settings", responses((status = OK, body = SettingsReport)))]
pub(super) async fn get_settings(state: SharedState) -> Response {
    ok(&report(&state.context))
}

/// Store or remove settings for all nodes.
#[utoipa::path(
    post,
    path = "/api/v1/settings",
    params(Bearer),
    request_body = SettingsRequest,
    responses(
        (status = OK, body = SettingsEffect),
        AuthResponses,
        BodyResponses,
        (status = SERVICE_UNAVAILABLE, description = "Storage error, or the node lacks the tables of its cluster"),
    )
)]
pub(super) async fn change_settings(_: Authorized, state: SharedState, LimitedBody(body): LimitedBody) -> Response {
    let (request, changes, after) = match check(&state.context, &body) {
        Ok(checked) => checked,
        Err(error) => return error.into_response(),
    };
    let effect = effect(&state.context, &request, &after).await;
    blocking(move || {
        if !request.dry_run {
            state.context.tables.settings.change(&changes, Audit { author: request.author, reason: request.reason })?;
        }
        Ok(effect)
    })
    .await
}

/// Compare the settings that the other members have stored with this node's.
#[utoipa::path(
    get,
    path = "/api/v1/settings/copies",
    params(Bearer),
    responses((status = OK, body = Copies), AuthResponses)
)]
pub(super) async fn get_settings_copies(_: Authorized, state: SharedState) -> Response {
    ok(&members::copies(&state.context, TABLE))
}

/// Returns the request, its changes, and the settings that would be in force after them.
fn check(context: &Context, body: &[u8]) -> Result<(SettingsRequest, Changes, Settings), ApiError> {
    let request: SettingsRequest = parse_object(body)?;
    check_note(&request.author, &request.reason)?;
    let text = |value: &Value| (!value.is_null()).then(|| setting_text(value));
    let changes = request.values.iter().map(|(name, value)| (name.clone(), text(value))).collect();
    let (changes, after) = context.tables.settings.check(&changes)?;
    super::acl::check_complete(context)?;
    super::check_durable(context)?;
    Ok((request, changes, after))
}

async fn effect(context: &Context, request: &SettingsRequest, after: &Settings) -> SettingsEffect {
    let before = &context.current().settings;
    let change = |name: &String| ValueChange { name: name.clone(), from: shown(before, name), to: shown(after, name) };
    let mut effect = SettingsEffect {
        changes: request.values.keys().map(change).collect(),
        refused_swarms: None,
        notes: Vec::new(),
    };
    let [was_closed, is_closed] = [before, after].map(|settings| settings.acl.mode == AccessMode::Allow);
    if is_closed && !was_closed {
        let limit = if request.dry_run { PREVIEW_TIMEOUT } else { COUNT_TIMEOUT };
        effect.refused_swarms = timeout(limit, count_unlisted(context)).await.ok().flatten();
        effect.notes.push(match effect.refused_swarms {
            Some(1) => "Closing refuses 1 live swarm, whose torrent is not listed.".into(),
            Some(count) => format!("Closing refuses {count} live swarms, whose torrents are not listed."),
            None => {
                "Closing refuses all swarms whose torrents are not listed. They could not be counted in time.".into()
            }
        });
    } else if was_closed && !is_closed {
        effect.notes.push("An open tracker serves any torrent.".into());
    }
    let kept = Duration::from_secs(context.tables.settings.needed_ttl().into());
    if after.announce.peer_ttl < before.announce.peer_ttl {
        let kept = format_duration(kept);
        effect.notes.push(format!("The TTL falls after {kept}, because clients may still have the old interval."));
    }
    let advice = after.advice().into_iter().filter(|advice| !before.advice().contains(advice));
    effect.notes.extend(advice.filter(|advice| advice.starts_with("announce.")).map(|advice| advice + "."));
    effect
}

/// Counts the cluster's torrents with peers that are served now, but are on no allow list.
async fn count_unlisted(context: &Context) -> Option<u64> {
    let lists = context.http.access.all_lists();
    let mut batches = FullScrapes::new(context.router.clone()).start().await.ok()?;
    let mut count = 0;
    while let Some(batch) = batches.recv().await {
        for (info_hash, counts) in batch.ok()? {
            let is_refused =
                lists.permits(&info_hash) && !lists.allows(&info_hash) && !health_check::is_probe(&info_hash);
            count += u64::from(is_refused && counts.seeders + counts.leechers > 0);
        }
    }
    Some(count)
}

pub(crate) fn report(context: &Context) -> SettingsReport {
    let current = context.current();
    let entries = current.settings.entries();
    let others = entries.keys().map(String::as_str).filter(|name| !STORABLE.contains(name));
    let describe = |name: &str| {
        let value = hide(entries.get(name));
        let own = own_value(&context.settings, name);
        let row = current.row(name);
        let (value, source) = match (row, own) {
            (Some(_), _) => (value, "cluster".to_owned()),
            (None, Some((text, source))) if source.starts_with("OTEL_") => (text.into(), source),
            (None, Some((_, source))) => (value, source),
            (None, None) => (value, "default".to_owned()),
        };
        Setting {
            name: name.into(),
            value,
            source,
            storable: STORABLE.contains(&name),
            change: row.map(|it| SettingChange {
                author: it.author.clone(),
                reason: it.reason.clone(),
                time_unix_millis: it.time,
            }),
            overrides: overridden(&context.settings, &current, name),
            note: note(context, &current, name),
        }
    };
    let settings = STORABLE.iter().copied().chain(others).map(describe).collect();
    SettingsReport { node: context.settings.node.id.clone(), settings }
}

/// Lists the node's own values that stored ones override.
pub(super) fn all_overridden(context: &Context) -> Vec<String> {
    let current = context.current();
    let describe = |name: &String| Some(format!("{name} = {}", overridden(&context.settings, &current, name)?));
    current.rows.keys().filter_map(describe).collect()
}

fn overridden(own: &Settings, current: &Current, name: &str) -> Option<String> {
    current.row(name)?;
    let (text, source) = own_value(own, name)?;
    (text != setting_text(&shown(&current.settings, name))).then(|| format!("{text} ({source})"))
}

/// Returns the value that the operator has given this node, and its source.
fn own_value(own: &Settings, name: &str) -> Option<(String, String)> {
    for variable in otel_variables(name) {
        // `otlp` only repeats the default exporter.
        if let Some(text) = std::env::var(variable).ok().filter(|text| !["", "otlp"].contains(&text.trim())) {
            return Some((setting_text(&hide(Some(&text.into()))), (*variable).to_owned()));
        }
    }
    let source = match own.origins.0.get(name)? {
        // Its text has the value, which may have to be hidden.
        Origin::Flag(_) => "--set".to_owned(),
        origin => origin.to_string(),
    };
    Some((setting_text(&shown(own, name)), source))
}

fn note(context: &Context, current: &Current, name: &str) -> Option<String> {
    let in_force = Duration::from_secs(context.tables.settings.peer_ttl().into());
    let stored = current.row(name).and_then(|row| row.value.as_deref());
    let is_fitted = stored.is_some_and(|stored| current.settings.get(name).is_some_and(|it| it.to_string() != stored));
    let fit =
        stored.filter(|_| is_fitted).map(|stored| format!("the stored {stored} does not suit the other settings"));
    let note = match name {
        "announce.peer_ttl" if in_force < current.settings.announce.peer_ttl => {
            Some(format!("it is {} now, and rises by a second per second", format_duration(in_force)))
        }
        "announce.peer_ttl" if in_force > current.settings.announce.peer_ttl => {
            Some(format!("it is {} while clients may have a longer interval", format_duration(in_force)))
        }
        ACL_MODE if stored.is_some() && context.settings.acl.mode == AccessMode::Deny => {
            Some("acl.torrents_file goes on denying its torrents".into())
        }
        _ if stored.is_some() && name.starts_with("telemetry.") && !context.outcomes.traces().is_on() => {
            Some("it has no effect, because this node has turned tracing off".into())
        }
        _ => None,
    };
    fit.into_iter().chain(note).reduce(|fit, note| format!("{fit}; {note}"))
}

fn shown(settings: &Settings, name: &str) -> Value {
    hide(settings.get(name).as_ref())
}

/// Secrets belong in files, but a URL can carry one.
fn hide(value: Option<&toml::Value>) -> Value {
    match value {
        Some(value) if value.to_string().contains(['@', '?']) => "(hidden)".into(),
        value => serde_json::to_value(value).unwrap_or_default(),
    }
}
