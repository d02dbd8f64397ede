//! Operator notifications through a chat webhook.

use std::time::Duration;

use reqwest::{Client, Url};
use serde_json::json;
use tidings_telemetry::slo::{INSTALLED_GUIDES, RUNBOOK};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::http::{self, HttpError};

/// Further notifications are dropped with a warning.
const MAX_QUEUED: usize = 64;
const MAX_ATTEMPTS: u32 = 6;
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Category of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
// These names are the values of the payload's `subject`.
#[strum(const_into_str, serialize_all = "snake_case")]
pub(crate) enum Subject {
    /// A PoP was preferred or depreferenced.
    #[strum(serialize = "site")]
    Pop,
    /// The health of a tracker address changed.
    Address,
    /// A name server could not be updated.
    Records,
    Certificate,
    Plan,
}

/// Sends notifications in the background, with retries. Clones share one bounded queue.
#[derive(Clone, Debug)]
pub struct Webhook(Option<mpsc::Sender<Item>>);

/// Invalid webhook URL. The message omits the URL, which is a secret.
#[derive(Debug, thiserror::Error)]
#[error("webhook_url must be an http:// or https:// URL, or \"\" to disable notifications")]
pub struct WebhookError;

#[derive(Debug)]
enum Item {
    Message(Subject, String),
    /// Signalled once all earlier messages are delivered or abandoned.
    Flush(oneshot::Sender<()>),
}

impl Subject {
    /// Related section, relative to `docs/guide/`.
    const fn section(self) -> &'static str {
        match self {
            Self::Pop => "runbook.md#site_depreferenced",
            Self::Address => "runbook.md#tidingsprobefailing",
            Self::Records => "edge.md#dns-failover",
            Self::Certificate => "runbook.md#tidingshttpscertificateexpiring",
            Self::Plan => "edge.md#change-plans",
        }
    }

    fn link(self) -> String {
        match self.section().strip_prefix("runbook.md") {
            Some(fragment) => format!("{RUNBOOK}{fragment}"),
            None => format!("{INSTALLED_GUIDES}/{}", self.section()),
        }
    }
}

impl Webhook {
    /// Spawns the delivery task on the current runtime. An empty `url` disables notifications.
    pub fn start(url: &str) -> Result<Self, WebhookError> {
        if url.is_empty() {
            return Ok(Self(None));
        }
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https")).ok_or(WebhookError)?;
        let (sender, messages) = mpsc::channel(MAX_QUEUED);
        tokio::spawn(send_all(url, messages));
        Ok(Self(Some(sender)))
    }

    /// Queues a notification without blocking.
    pub(crate) fn notify(&self, subject: Subject, text: String) {
        if let Some(sender) = &self.0
            && sender.try_send(Item::Message(subject, text)).is_err()
        {
            tracing::warn!(event = "webhook_full", "webhook queue full; dropping a notification");
        }
    }

    /// Waits up to ten seconds for queued notifications to be delivered.
    pub async fn flush(&self) {
        let (done, is_done) = oneshot::channel();
        if let Some(sender) = &self.0
            && sender.try_send(Item::Flush(done)).is_ok()
        {
            // Failures have been logged.
            let _ = timeout(REQUEST_TIMEOUT, is_done).await;
        }
    }
}

/// Delivers notifications in order until all senders are dropped.
async fn send_all(url: Url, mut queue: mpsc::Receiver<Item>) {
    let client = match http::client() {
        Ok(client) => client,
        Err(error) => return tracing::error!(worker = "webhook", "notifications disabled: {error}"),
    };
    while let Some(item) = queue.recv().await {
        match item {
            Item::Message(subject, text) => send(&client, &url, subject, &text).await,
            Item::Flush(done) => _ = done.send(()),
        }
    }
}

async fn send(client: &Client, url: &Url, subject: Subject, text: &str) {
    // Slack, Mattermost and Rocket.Chat display `text`; Discord displays `content`. The other fields are for scripts.
    let display = format!("{text} Runbook: {}", subject.link());
    let body = json!({
        "text": display, "content": display, "subject": subject.into_str(), "message": text, "runbook": subject.link(),
    });
    for attempt in 0..MAX_ATTEMPTS {
        let failure = match client.post(url.clone()).json(&body).timeout(REQUEST_TIMEOUT).send().await {
            Ok(response) if response.status().is_success() => return,
            Ok(response) => response.status().to_string(),
            Err(error) => HttpError::from(error).to_string(),
        };
        tracing::warn!(event = "webhook_failed", attempt, "webhook delivery failed: {failure}");
        sleep(INITIAL_BACKOFF * 2_u32.pow(attempt)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn retries_until_delivered() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/hook", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            ["503 Busy", "200 OK"].map(|status| {
                let mut stream = listener.accept().unwrap().0;
                let mut request = Vec::new();
                while !request.ends_with(b"}") {
                    let mut buffer = [0; 1024];
                    let length = stream.read(&mut buffer).unwrap();
                    request.extend(&buffer[..length]);
                }
                write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").unwrap();
                String::from_utf8(request).unwrap()
            })
        });
        let webhook = Webhook::start(&url).unwrap();
        webhook.notify(Subject::Pop, "PoP eu-1 is now depreferenced".into());
        webhook.flush().await;
        for request in server.join().unwrap() {
            assert!(
                request.starts_with("POST /hook ")
                    && request.contains("\"text\":\"PoP eu-1 is now depreferenced Runbook: http"),
                "{request}"
            );
        }
    }

    #[tokio::test]
    async fn url_must_be_http_or_empty() {
        assert!(Webhook::start("chat.example.org").unwrap_err().to_string().contains("webhook_url must be"));
        Webhook::start("").unwrap().notify(Subject::Pop, "discarded".into());
    }

    #[test]
    fn runbook_links_resolve() {
        for subject in [Subject::Pop, Subject::Address, Subject::Records, Subject::Certificate, Subject::Plan] {
            let (page, anchor) = subject.section().split_once('#').unwrap();
            let text =
                std::fs::read_to_string(format!("{}/../../../docs/guide/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let headings =
                text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches(['#', ' ']));
            assert!(headings.into_iter().any(|line| line.to_lowercase().replace(' ', "-") == anchor), "{anchor}");
        }
    }
}
