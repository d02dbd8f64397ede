//! The client's end of a WebSocket. It never blocks.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr};

use futures_util::FutureExt;
use serde_json::Value;
use tidings_common::clock::Uptime;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, WebSocket};

use crate::sim::World;

/// Capacity of each direction.
const BUFFER_BYTES: usize = 256 << 10;
const READ_BUFFER_BYTES: usize = 1 << 10;
const UPGRADE: &str = "GET /announce HTTP/1.1\r\nHost: tracker.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";

/// What the tracker has sent.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    Ping,
    Text(Value),
    /// The end of the connection, with the code of the close frame if there was one.
    End(Option<u16>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Software {
    /// Sends `Origin`.
    Browser,
    Native,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connectivity {
    Online,
    /// What the client sends, including its pongs, waits until it is online.
    Offline,
}

pub struct Socket {
    pub node: usize,
    pub connectivity: Connectivity,
    /// With the time of arrival. An offline client has them too, so that tests see what the tracker sends in vain.
    pub frames: Vec<(Uptime, Frame)>,
    /// `None` after the end.
    stream: Option<WebSocket<Pipe>>,
    /// The response to the upgrade, as far as it has arrived.
    response: Vec<u8>,
}

struct Pipe {
    stream: DuplexStream,
    unsent: Vec<u8>,
}

/// Returns the address of a client. Each has a prefix of its own.
pub fn address(number: u16) -> IpAddr {
    let [high, low] = number.to_be_bytes();
    Ipv4Addr::new(44, high, low, 1).into()
}

impl Socket {
    /// Starts to connect. If the node does not listen, the socket ends at its first [`Self::exchange`].
    pub fn connect(world: &World, node: usize, from: IpAddr, software: Software) -> Self {
        let (mut stream, accepted) = duplex(BUFFER_BYTES);
        let origin = match software {
            Software::Browser => "Origin: https://video.example\r\n",
            Software::Native => "",
        };
        let request = format!("{UPGRADE}{origin}\r\n");
        stream.write_all(request.as_bytes()).now_or_never().expect("it fits").expect("the other end is open");
        if let Some(listener) = &world.nodes.lock()[&node].listener {
            let _ = listener.try_send((accepted, from));
        }
        let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
        let stream = WebSocket::from_raw_socket(Pipe { stream, unsent: Vec::new() }, Role::Client, Some(config));
        Self {
            node,
            connectivity: Connectivity::Online,
            frames: Vec::new(),
            stream: Some(stream),
            response: Vec::new(),
        }
    }

    pub fn is_open(&self) -> bool {
        self.stream.is_some()
    }

    /// Queues a message, which is lost if the socket ends first.
    pub fn send(&mut self, message: &Value) {
        self.send_frame(Message::text(message.to_string()));
    }

    pub fn ping(&mut self) {
        self.send_frame(Message::Ping(Default::default()));
    }

    /// Sends a close frame, and does not wait for the tracker's.
    pub fn close(mut self, world: &World) {
        self.send_frame(Message::Close(None));
        self.exchange(world);
    }

    /// Ends the connection without a close frame.
    pub fn hang_up(&mut self) {
        self.stream = None;
    }

    fn send_frame(&mut self, message: Message) {
        if let Some(stream) = &mut self.stream {
            stream.send(message).expect("the pipe takes everything");
        }
    }

    /// Removes and returns the messages that have arrived.
    pub fn take_messages(&mut self) -> Vec<Value> {
        let mut messages = Vec::new();
        for (_, frame) in self.frames.drain(..) {
            if let Frame::Text(message) = frame {
                messages.push(message);
            }
        }
        messages
    }

    /// Receives and sends what is waiting, unless the node is paused. Call it after each step.
    pub fn exchange(&mut self, world: &World) {
        if !world.runs(self.node) {
            return;
        }
        while let Some(frame) = self.receive() {
            if let Frame::End(_) = frame {
                self.stream = None;
            }
            self.frames.push((world.now(), frame));
        }
        if self.is_upgraded()
            && self.connectivity == Connectivity::Online
            && let Some(stream) = &mut self.stream
        {
            stream.get_mut().deliver();
        }
    }

    fn is_upgraded(&self) -> bool {
        self.response.ends_with(b"\r\n\r\n")
    }

    fn receive(&mut self) -> Option<Frame> {
        while !self.is_upgraded() {
            let mut byte = [0];
            match self.stream.as_mut()?.get_mut().read(&mut byte) {
                Ok(0) => return Some(Frame::End(None)),
                Ok(_) => self.response.extend(byte),
                Err(_) => return None,
            }
        }
        let stream = self.stream.as_mut()?;
        if !self.response.starts_with(b"HTTP/1.1 101 ") {
            return Some(Frame::End(None));
        }
        loop {
            return match stream.read() {
                Ok(Message::Text(text)) => Some(Frame::Text(serde_json::from_str(&text).expect("JSON"))),
                Ok(Message::Ping(_)) => Some(Frame::Ping),
                Ok(Message::Pong(_)) => continue,
                Ok(Message::Close(frame)) => Some(Frame::End(frame.map(|frame| frame.code.into()))),
                Ok(other) => panic!("the tracker has sent {other:?}"),
                Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => None,
                Err(_) => Some(Frame::End(None)),
            };
        }
    }
}

impl Pipe {
    fn deliver(&mut self) {
        // The next read reports a closed stream.
        if !self.unsent.is_empty()
            && let Some(Ok(written)) = self.stream.write(&self.unsent).now_or_never()
        {
            self.unsent.drain(..written);
        }
    }
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer).now_or_never().unwrap_or_else(|| Err(ErrorKind::WouldBlock.into()))
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unsent.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
