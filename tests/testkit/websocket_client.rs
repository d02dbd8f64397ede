//! A blocking WebTorrent client that shares no code with the tracker's parser.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Error, HandshakeError, Message, WebSocket};

use crate::http::Stream;
use crate::route::Route;
use crate::wait::WAIT_TIMEOUT;

/// The session description of every offer and answer. Tests look for its address where none may appear.
pub const SDP: &str = "v=0\r\nc=IN IP4 203.0.113.77\r\n";

/// Returns an id of 20 characters that begins with `name`.
pub fn id(name: &str) -> String {
    format!("{name:\u{ff}<20}")
}

/// Returns an announce with this many offers, whose ids are `id("0")`, `id("1")` and so on.
pub fn announce(torrent: &str, peer: &str, left: u64, offers: usize) -> Value {
    let offer = |number: usize| json!({"offer_id": id(&number.to_string()), "offer": {"type": "offer", "sdp": SDP}});
    let offers: Vec<Value> = (0..offers).map(offer).collect();
    json!({"action": "announce", "info_hash": id(torrent), "peer_id": id(peer), "left": left, "offers": offers})
}

/// Returns the answer of `peer` to a relayed offer.
pub fn answer(offer: &Value, peer: &str) -> Value {
    json!({
        "action": "announce",
        "info_hash": offer["info_hash"],
        "peer_id": id(peer),
        "to_peer_id": offer["peer_id"],
        "offer_id": offer["offer_id"],
        "answer": {"type": "answer", "sdp": SDP},
    })
}

pub struct Client<S = TcpStream>(pub WebSocket<S>);

impl<S: Stream> Client<S> {
    /// Upgrades a connection, with further request headers. The connection keeps its timeouts.
    pub fn over(stream: S, url: &str, headers: &[(&str, &str)]) -> Result<Self, Error> {
        let mut request = ClientRequestBuilder::new(url.parse().unwrap());
        for (name, value) in headers {
            request = request.with_header(*name, *value);
        }
        // The default buffer is too large for thousands of sockets.
        let config = WebSocketConfig::default().read_buffer_size(4096);
        match tungstenite::client::client_with_config(request, stream, Some(config)) {
            Ok((socket, _)) => Ok(Self(socket)),
            Err(HandshakeError::Failure(error)) => Err(error),
            Err(HandshakeError::Interrupted(_)) => Err(Error::Io(ErrorKind::TimedOut.into())),
        }
    }

    /// Sends an announce, and waits for its reply.
    pub fn join(&mut self, announce: &Value) -> anyhow::Result<Value> {
        self.0.send(Message::text(announce.to_string()))?;
        self.skip_until(|message| message.get("complete").is_some()).context("the reply")
    }

    /// Sends an announce with offers, lets `other` answer one as the peer `name`, and waits for that answer.
    pub fn meet(&mut self, announce: &Value, other: &mut Self, name: &str) -> anyhow::Result<Value> {
        self.0.send(Message::text(announce.to_string()))?;
        let offer = other.skip_until(|message| message["peer_id"] == announce["peer_id"]).context("the offer")?;
        other.0.send(Message::text(answer(&offer, name).to_string()))?;
        self.skip_until(|message| message.get("answer").is_some()).context("the answer")
    }

    /// Skips other messages, such as an attacker's offers, but fails at a refusal.
    #[expect(clippy::disallowed_methods, reason = "waits for the tracker in real time")]
    fn skip_until(&mut self, is_expected: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(25) {
            if let Message::Text(text) = self.0.read()? {
                let message: Value = serde_json::from_str(&text)?;
                ensure!(message.get("failure reason").is_none(), "{message}");
                if is_expected(&message) {
                    return Ok(message);
                }
            }
        }
        bail!("only other messages arrived")
    }

    /// Performs the closing handshake, unless the node has gone.
    pub fn close(mut self) {
        if self.0.close(None).is_ok() {
            while self.0.read().is_ok() {}
        }
    }
}

impl Client {
    pub fn connect(addr: SocketAddr) -> Self {
        Self::connect_with(addr, &[]).unwrap()
    }

    /// Connects from another address of this machine, and so as another host.
    pub fn connect_from(source: IpAddr, addr: SocketAddr) -> Self {
        Self::upgrade(Route::to(addr).source(source).tcp().unwrap(), "/announce", &[]).unwrap()
    }

    /// Connects with further request headers.
    ///
    /// # Errors
    /// Returns the status with which the upgrade was refused.
    pub fn connect_with(addr: SocketAddr, headers: &[(&str, &str)]) -> Result<Self, u16> {
        Self::upgrade(TcpStream::connect(addr).unwrap(), "/announce", headers)
    }

    /// Asks for a WebSocket at `path`, which may have a query.
    ///
    /// # Errors
    /// Returns the status with which the upgrade was refused.
    pub fn upgrade(stream: TcpStream, path: &str, headers: &[(&str, &str)]) -> Result<Self, u16> {
        let addr = stream.peer_addr().unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        Self::over(stream, &format!("ws://{addr}{path}"), headers).map_err(|error| match error {
            Error::Http(response) => response.status().as_u16(),
            error => panic!("{error}"),
        })
    }

    pub fn send(&mut self, message: &Value) {
        self.0.send(Message::text(message.to_string())).unwrap();
    }

    /// Sends a message and returns the next one.
    #[track_caller]
    pub fn request(&mut self, message: &Value) -> Value {
        self.send(message);
        self.receive()
    }

    #[track_caller]
    pub fn receive(&mut self) -> Value {
        self.receive_within(WAIT_TIMEOUT).expect("no message")
    }

    /// Returns the next message, or `None` after a silence of `limit`. Panics if the socket closes.
    #[track_caller]
    pub fn receive_within(&mut self, limit: Duration) -> Option<Value> {
        self.0.get_ref().set_read_timeout(Some(limit)).unwrap();
        loop {
            match self.0.read() {
                Ok(Message::Text(text)) => return Some(serde_json::from_str(&text).unwrap()),
                Ok(Message::Ping(_)) => {}
                Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => return None,
                other => panic!("{other:?}"),
            }
        }
    }

    /// Returns the seeders and leechers of a torrent. Skips other messages.
    pub fn scrape(&mut self, torrent: &str) -> [u64; 2] {
        let mut reply = self.request(&json!({"action": "scrape", "info_hash": id(torrent)}));
        while reply["action"] != "scrape" {
            reply = self.receive();
        }
        let count = |key| reply["files"][id(torrent)][key].as_u64().unwrap_or_else(|| panic!("{reply}"));
        ["complete", "incomplete"].map(count)
    }

    /// Expects the next message to close the socket, and returns its code.
    #[track_caller]
    pub fn close_code(&mut self) -> u16 {
        match self.0.read() {
            Ok(Message::Close(Some(frame))) => frame.code.into(),
            other => panic!("{other:?}"),
        }
    }
}
