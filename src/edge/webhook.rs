//! Messages to operators, in their chat or wherever their webhook sends them.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::CONTENT_TYPE;
use hyper::{Request, Uri};
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::https::https_client;
use tidings_common::slo::RUNBOOK;

/// Messages that wait to be sent. Further ones are only logged.
const WAITING: usize = 64;
/// The most attempts to send a message, the first pause between two of them, and how long one may take.
const TRIES: u32 = 6;
const PAUSE: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(10);

/// What a message is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Traffic comes to a site, or no longer does.
    Site,
    /// The tracker at one of its addresses answers or does not.
    Address,
    /// Records on a name server.
    Records,
    Certificate,
    Play,
}

/// Sends messages in the background, so that nothing waits for it. Its clones share the queue.
#[derive(Clone, Debug)]
pub struct Webhook(Option<mpsc::Sender<Item>>);

/// What waits in the queue.
#[derive(Debug)]
enum Item {
    Message(Subject, String),
    /// Reports that everything before it has been sent or given up.
    End(oneshot::Sender<()>),
}

impl Subject {
    /// For programs that take the messages.
    const fn name(self) -> &'static str {
        match self {
            Self::Site => "site",
            Self::Address => "address",
            Self::Records => "records",
            Self::Certificate => "certificate",
            Self::Play => "play",
        }
    }

    /// What to do: a section of a page in docs/.
    const fn section(self) -> &'static str {
        match self {
            Self::Site => "runbook.md#tidingssiteavoided",
            Self::Address => "runbook.md#tidingsprobefailing",
            Self::Records => "edge.md#dns-on-several-servers",
            Self::Certificate => "runbook.md#tidingshttpscertificateexpiring",
            Self::Play => "edge.md#plays",
        }
    }

    fn link(self) -> String {
        RUNBOOK.replace("runbook.md", self.section())
    }
}

impl Webhook {
    /// For a URL as in the settings, `""` for none. Must be called within a runtime, on which it sends.
    ///
    /// # Errors
    /// One sentence, if that is not a URL.
    pub fn start(url: &str) -> Result<Self, String> {
        if url.is_empty() {
            return Ok(Self(None));
        }
        // Without the URL, which is a secret.
        let malformed = "webhook is no URL with http:// or https://: write what your chat system gave you, or \"\"";
        let uri: Uri = url.parse().map_err(|_| malformed)?;
        if !matches!(uri.scheme_str(), Some("http" | "https")) {
            return Err(malformed.into());
        }
        let (sender, messages) = mpsc::channel(WAITING);
        tokio::spawn(send_all(uri, messages));
        Ok(Self(Some(sender)))
    }

    /// Queues a message.
    pub fn notify(&self, subject: Subject, text: String) {
        if let Some(sender) = &self.0
            && sender.try_send(Item::Message(subject, text)).is_err()
        {
            tracing::warn!(event = "webhook_full", "too many messages wait for the webhook: one is not sent");
        }
    }

    /// Waits until all messages so far are sent, for a few seconds at most.
    pub async fn flush(&self) {
        let (done, is_done) = oneshot::channel();
        if let Some(sender) = &self.0
            && sender.try_send(Item::End(done)).is_ok()
        {
            // Failures have been logged.
            let _ = timeout(DEADLINE, is_done).await;
        }
    }
}

/// The worker `webhook`: sends one message after the other until its queue is closed.
async fn send_all(uri: Uri, mut queue: mpsc::Receiver<Item>) {
    let client = match https_client() {
        Ok(client) => client,
        Err(error) => return tracing::error!(worker = "webhook", "no messages are sent: {error}"),
    };
    while let Some(item) = queue.recv().await {
        let (subject, text) = match item {
            Item::Message(subject, text) => (subject, text),
            Item::End(done) => {
                // The receiver may be gone.
                let _ = done.send(());
                continue;
            }
        };
        // Mattermost, Rocket.Chat and Slack show `text`, Discord shows `content`. The rest is for programs.
        let shown = format!("{text} What to do: {}", subject.link());
        let body = json!({
            "text": shown, "content": shown, "subject": subject.name(), "message": text, "runbook": subject.link(),
        });
        let body = Bytes::from(body.to_string());
        for attempt in 0..TRIES {
            let request = Request::post(uri.clone()).header(CONTENT_TYPE, "application/json");
            // Made of parts that were checked.
            let Ok(request) = request.body(Full::new(body.clone())) else { break };
            let failure = match timeout(DEADLINE, client.request(request)).await {
                Ok(Ok(answer)) if answer.status().is_success() => break,
                Ok(Ok(answer)) => answer.status().to_string(),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no answer within {DEADLINE:?}"),
            };
            tracing::warn!(event = "webhook_failed", attempt, "a message has not reached the webhook: {failure}");
            sleep(PAUSE * 2_u32.pow(attempt)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_message_is_sent_until_it_is_taken() {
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
        webhook.notify(Subject::Site, "site eu-1 is now avoided".into());
        webhook.flush().await;
        for request in server.join().unwrap() {
            assert!(
                request.starts_with("POST /hook ")
                    && request.contains("\"text\":\"site eu-1 is now avoided What to do: http"),
                "{request}"
            );
        }
    }

    #[tokio::test]
    async fn a_wrong_url_is_explained_and_none_is_silence() {
        assert!(Webhook::start("chat.example.org").unwrap_err().contains("write what your chat system gave you"));
        Webhook::start("").unwrap().notify(Subject::Site, "nothing happens".into());
    }

    #[test]
    fn every_message_leads_to_a_section() {
        for subject in [Subject::Site, Subject::Address, Subject::Records, Subject::Certificate, Subject::Play] {
            let (page, anchor) = subject.section().split_once('#').unwrap();
            let text = std::fs::read_to_string(format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let headings =
                text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches(['#', ' ']));
            assert!(headings.into_iter().any(|line| line.to_lowercase().replace(' ', "-") == anchor), "{anchor}");
        }
    }
}
