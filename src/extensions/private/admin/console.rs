//! The users page of a private tracker: totals by user. The torrents of a user are not shown.

use bytesize::ByteSize;
use maud::{Markup, html};
use serde::Deserialize;
use tidings_admin::console::{count, table_head, uptime};
use tidings_api::{UserInfo, UserPage};

use super::api::{describe, user_page};
use crate::Private;

const PAGE_LEN: usize = 50;

#[derive(Default, Deserialize)]
pub(super) struct UserQuery {
    /// ID or name to look up.
    #[serde(default)]
    user: String,
    after: Option<u32>,
}

pub(super) async fn content(private: &Private, query: &UserQuery) -> Markup {
    let page = match query.user.trim() {
        "" => user_page(private, query.after, PAGE_LEN).await,
        user => {
            async { Ok(UserPage { users: describe(private, vec![private.find_user(user)?]).await?, next: None }) }.await
        }
    };
    let users = private.directory.users.snapshot().index().by_id.len();
    let torrents = private.directory.torrents.snapshot().index().iter().filter(|(_, it)| it.exists()).count();
    html! {
        h1 { "Users" }
        p { "Users: " (count(users as u64)) ". Registered info hashes: " (count(torrents as u64)) "." }
        form action="/console/users" method="get" {
            label for="user" { "Name or ID" }
            input #user name="user" maxlength="64" autocomplete="off" spellcheck="false";
            button { "Look up" }
        }
        @match page {
            Err(error) => p.note role="status" { (error) }
            Ok(page) if page.users.is_empty() => p { "No users. Add one with " code { "tidings private user add NAME" } "." }
            Ok(page) => {
                table.cards {
                    caption.skip { "Totals by user" }
                    (table_head(&["User", "ID", "Access", "Uploaded", "Downloaded", "Ratio", "Seed time", "Completed", "Flagged"]))
                    tbody { @for user in &page.users { (row(user)) } }
                }
                @if let Some(next) = page.next { p { a href={ "/console/users?after=" (next) } { "Next page" } } }
                p.muted { "Bytes are credited with the upload and download factors." }
            }
        }
    }
}

fn row(user: &UserInfo) -> Markup {
    let totals = &user.totals;
    html! {
        tr {
            th scope="row" { a href={ "/console/lookup?subject=" (user.id) } { (user.name) } }
            td data-label="ID" { (user.id) }
            td data-label="Access" { (user.access.as_str()) }
            td data-label="Uploaded" { (ByteSize(totals.uploaded)) }
            td data-label="Downloaded" { (ByteSize(totals.downloaded)) }
            td data-label="Ratio" { (totals.ratio().map_or("–".into(), |ratio| format!("{ratio:.2}"))) }
            td data-label="Seed time" { (uptime(totals.seed_seconds)) }
            td data-label="Completed" { (count(totals.completed)) }
            td.bad[totals.flagged > 0] data-label="Flagged" { (count(totals.flagged)) }
        }
    }
}
