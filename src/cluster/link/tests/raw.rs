//! A scripted remote node that reads and writes raw frames.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::rpc::{self, Frame, Opening, Parsed, Welcome};

pub(crate) struct Raw {
    pub stream: TcpStream,
    pub class: Class,
    bytes: Vec<u8>,
}

impl Raw {
    pub(crate) async fn connect(addr: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(addr).await.unwrap(), class: Class::Request, bytes: Vec::new() }
    }

    /// Connects and completes the handshake.
    pub(crate) async fn established(addr: SocketAddr, from: &str, to: &str) -> Self {
        let mut raw = Self::connect(addr).await;
        raw.send(&opening(&hello(from), to)).await;
        raw.frame(|frame| assert!(matches!(frame, Frame::Welcome(_)), "{frame:?}")).await;
        raw
    }

    /// Accepts a connection and finishes its handshake as `node`.
    pub(crate) async fn accept(listener: &TcpListener, node: &str) -> Self {
        let mut raw = Self { stream: listener.accept().await.unwrap().0, class: Class::Request, bytes: Vec::new() };
        let opening = raw.frame(|frame| match frame {
            Frame::Hello(body) => rpc::decode::<Opening>(body).unwrap(),
            frame => panic!("{frame:?}"),
        });
        raw.class = opening.await.class;
        let mut welcome = Vec::new();
        rpc::write_welcome(&mut welcome, &Welcome { hello: hello(node), version: crate::link::VERSIONS[1] }, 4096)
            .unwrap();
        raw.send(&welcome).await;
        raw
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    pub(crate) async fn frame<T>(&mut self, take: impl FnOnce(Frame<'_>) -> T) -> T {
        loop {
            if let Parsed::Frame(frame, used) = rpc::parse(&self.bytes, 1 << 20).unwrap() {
                let taken = take(frame);
                self.bytes.drain(..used);
                return taken;
            }
            let read = tokio::time::timeout(TEST_TIMEOUT, self.stream.read_buf(&mut self.bytes)).await;
            assert_ne!(read.expect("a frame").unwrap(), 0, "closed");
        }
    }

    pub(crate) async fn reply(&mut self) -> (u64, Result<TrackerReply, RejectReason>) {
        self.frame(|frame| match frame {
            Frame::Reply { id, body, .. } => (id, Ok(rpc::decode(body).unwrap())),
            Frame::Reject { id, body } => (id, Err(rpc::decode(body).unwrap())),
            frame => panic!("{frame:?}"),
        })
        .await
    }

    /// Reads until the other side has closed the connection.
    pub(crate) async fn closed(&mut self) {
        let mut ignored = Vec::new();
        let read = tokio::time::timeout(TEST_TIMEOUT, self.stream.read_to_end(&mut ignored)).await;
        let _ = read.expect("the connection ends");
    }
}

pub(crate) fn opening(hello: &Hello, to: &str) -> Vec<u8> {
    let opening =
        Opening { hello: hello.clone(), class: Class::Request, index: 0, target: to.into(), target_incarnation: 1 };
    let mut bytes = Vec::new();
    rpc::write_hello(&mut bytes, &opening, 4096).unwrap();
    bytes
}

pub(crate) fn request(id: u64, incarnation: u64, request: &TrackerRequest) -> Vec<u8> {
    let mut bytes = Vec::new();
    rpc::write_request(&mut bytes, id, incarnation, request, &[], 1 << 20).unwrap();
    bytes
}
