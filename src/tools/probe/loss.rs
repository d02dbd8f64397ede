//! Measures the loss of UDP datagrams, which retransmission otherwise hides.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use tidings_protocol::Family;
use tidings_protocol::client::socket_to;
use tidings_protocol::udp::{self, TransactionId};
use tokio::net::UdpSocket;
use tokio::time::sleep;

use crate::error::ProbeError;

/// With [`MAX_LOST`], a path that loses 25 % passes one probe in 10,000, and one that loses 1 % fails one in 2,000.
const SAMPLES: u32 = 64;
const MAX_LOST: u32 = 4;
/// The default of `rate_limit.requests_per_second` allows this pace even without a burst.
const SPACING: Duration = Duration::from_millis(5);
/// Holds any reply to a connect request.
const MAX_REPLY_BYTES: usize = 2048;

/// How many of the sampled requests got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Loss {
    pub lost: u32,
    pub sent: u32,
}

impl Loss {
    /// Sends connect requests, each once, and waits for their replies until `timeout` after the last.
    pub(crate) async fn measure(addr: SocketAddr, first: TransactionId, timeout: Duration) -> io::Result<Self> {
        let socket = UdpSocket::from_std(socket_to(addr)?)?;
        let ids = (0..SAMPLES).map(|number| TransactionId(first.0.wrapping_add(number)));
        let mut pending: HashSet<u32> = ids.clone().map(|id| id.0).collect();
        let send = async {
            for id in ids {
                let mut request = Vec::new();
                udp::encode_connect(&mut request, id);
                socket.send(&request).await?;
                sleep(SPACING).await;
            }
            sleep(timeout).await;
            io::Result::Ok(())
        };
        let receive = async {
            let mut buffer = [0; MAX_REPLY_BYTES];
            while !pending.is_empty() {
                let len = socket.recv(&mut buffer).await?;
                if let Ok(response) = udp::parse_response(&buffer[..len], Family::of(addr.ip())) {
                    pending.remove(&response.transaction_id().0);
                }
            }
            io::Result::Ok(())
        };
        tokio::select! {
            // If this process was paused, the replies that have arrived meanwhile are not lost.
            biased;
            result = receive => result?,
            result = send => result?,
        }
        Ok(Self { lost: pending.len() as u32, sent: SAMPLES })
    }

    /// From 0 to 1.
    pub(crate) fn ratio(self) -> f64 {
        f64::from(self.lost) / f64::from(self.sent)
    }

    /// Returns an error if more was lost than a working path explains.
    pub(crate) fn failure(self) -> Option<ProbeError> {
        (self.lost > MAX_LOST).then(|| ProbeError::Loss(self.to_string()))
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} requests got no reply ({:.0} %)", self.lost, self.sent, self.ratio() * 100.0)
    }
}
