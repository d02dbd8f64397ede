//! A sequential HTTP/1.1 client with optional TLS.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::head::{Head, HeadError, header, parse_head};
use super::tls::Tls;

/// Far more than an announce response needs.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// A TCP connection, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection to one tracker, reopened when the tracker closes it between requests.
///
/// ```no_run
/// use tidings_protocol::InfoHash;
/// use tidings_protocol::client::{HttpClient, read_scrape, scrape_target};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let mut client = HttpClient::new("192.0.2.1:6969".parse()?, "tracker.example:6969", None);
/// let mut target = Vec::new();
/// scrape_target(&mut target, "/announce", [InfoHash([7; 20])]);
/// for (_, counts) in read_scrape(client.get(&target).await?.body())? {
///     println!("{} seeders", counts.seeders);
/// }
/// # Ok(())
/// # }
/// ```
pub struct HttpClient {
    addr: SocketAddr,
    tls: Option<Tls>,
    /// Sent first on every connection, before the TLS handshake.
    preface: &'static [u8],
    /// CRLF-terminated header lines.
    headers: String,
    local: Option<IpAddr>,
    stream: Option<Box<dyn Stream>>,
    /// The stream has already carried a response.
    reused: bool,
    certificates: Vec<CertificateDer<'static>>,
    expired: Option<u64>,
}

/// A response with status 200.
#[derive(Debug)]
pub struct HttpReply {
    input: Vec<u8>,
    body: usize,
}

/// An HTTP request failed.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// Connecting, reading or writing failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The TLS handshake failed.
    #[error("TLS: {0}")]
    Tls(io::Error),
    /// The status line or headers are unusable.
    #[error(transparent)]
    Head(#[from] HeadError),
    /// The server closed the connection without sending anything.
    #[error("connection closed without a response")]
    Closed,
    /// The server closed the connection before the response was complete.
    #[error("truncated response")]
    Truncated,
    /// This many bytes follow the body declared by `Content-Length`.
    #[error("{0} trailing bytes after the response")]
    Trailing(usize),
    /// The response exceeds 64 KiB.
    #[error("response exceeds {MAX_RESPONSE_BYTES} bytes")]
    TooLong,
}

impl HttpClient {
    /// Creates an unconnected client. `authority` is the `Host` header; `tls` selects HTTPS.
    pub fn new(addr: SocketAddr, authority: &str, tls: Option<Tls>) -> Self {
        let headers =
            format!("Host: {authority}\r\nUser-Agent: {}\r\n", concat!("tidings/", env!("CARGO_PKG_VERSION")));
        Self {
            addr,
            tls,
            preface: b"",
            headers,
            local: None,
            stream: None,
            reused: false,
            certificates: Vec::new(),
            expired: None,
        }
    }

    /// Sets bytes to send first on every new connection, such as a PROXY protocol header.
    pub fn set_preface(&mut self, preface: &'static [u8]) {
        self.preface = preface;
    }

    /// Adds a header to all subsequent requests.
    pub fn add_header(&mut self, name: &str, value: &str) {
        self.headers += &format!("{name}: {value}\r\n");
    }

    /// The local address, once connected.
    pub fn local_ip(&self) -> Option<IpAddr> {
        self.local
    }

    /// The server's certificate chain, leaf first; empty without TLS.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// If the last handshake failed on an expired certificate, its expiry time in seconds since the Unix epoch.
    pub fn certificate_expired(&self) -> Option<u64> {
        self.expired
    }

    /// Opens the connection.
    ///
    /// # Errors
    /// Fails if the TCP connection or the TLS handshake fails.
    pub async fn connect(&mut self) -> Result<(), HttpError> {
        let mut stream = TcpStream::connect(self.addr).await?;
        stream.set_nodelay(true)?;
        stream.write_all(self.preface).await?;
        self.local = Some(stream.local_addr()?.ip());
        self.reused = false;
        self.stream = Some(match &self.tls {
            None => Box::new(stream),
            Some(tls) => {
                let connector = TlsConnector::from(tls.config.clone());
                let connected = connector.connect(tls.name.clone(), stream).await;
                self.expired = connected.as_ref().err().and_then(expired);
                let stream = connected.map_err(HttpError::Tls)?;
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                self.certificates = chain.iter().map(|certificate| certificate.clone().into_owned()).collect();
                Box::new(stream)
            }
        });
        Ok(())
    }

    /// Sends a GET request for `target`, connecting if necessary. Has no timeout of its own, and is cancel safe.
    ///
    /// # Errors
    /// Fails on I/O and TLS errors, a status other than 200, and malformed or oversized responses.
    pub async fn get(&mut self, target: &[u8]) -> Result<HttpReply, HttpError> {
        // Taken out, so that a dropped request closes its connection.
        if let Some(stream) = self.stream.take() {
            let reused = self.reused;
            match self.send(stream, target).await {
                // A tracker may close an idle connection at any time: retry once, as HTTP clients do.
                Err(HttpError::Closed | HttpError::Io(_)) if reused => {}
                result => return result,
            }
        }
        self.connect().await?;
        let stream = self.stream.take().ok_or(HttpError::Closed)?;
        self.send(stream, target).await
    }

    async fn send(&mut self, mut stream: Box<dyn Stream>, target: &[u8]) -> Result<HttpReply, HttpError> {
        let request = [b"GET ", target, b" HTTP/1.1\r\n", self.headers.as_bytes(), b"\r\n"].concat();
        stream.write_all(&request).await?;
        stream.flush().await?;
        let (reply, keep_alive) = read(&mut stream).await?;
        if keep_alive {
            self.stream = Some(stream);
            self.reused = true;
        }
        Ok(reply)
    }
}

/// Extracts the expiry time from an "expired certificate" handshake error.
fn expired(error: &io::Error) -> Option<u64> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}

/// Reads one response; true if the connection can carry another one.
async fn read(stream: &mut Box<dyn Stream>) -> Result<(HttpReply, bool), HttpError> {
    let mut input = Vec::new();
    loop {
        let ended = match stream.read_buf(&mut input).await {
            Ok(len) => len == 0,
            // Many servers close without a TLS close_notify; a truncated response is found below.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
            Err(error) => return Err(error.into()),
        };
        if input.len() > MAX_RESPONSE_BYTES {
            return Err(HttpError::TooLong);
        }
        match parse_head(&input)? {
            Some(Head { body, total: None, .. }) if ended => return Ok((HttpReply { input, body }, false)),
            Some(Head { total: Some(total), .. }) if input.len() > total => {
                return Err(HttpError::Trailing(input.len() - total));
            }
            Some(Head { keep_alive, body, total: Some(total) }) if input.len() == total => {
                return Ok((HttpReply { input, body }, keep_alive && !ended));
            }
            _ if ended && input.is_empty() => return Err(HttpError::Closed),
            _ if ended => return Err(HttpError::Truncated),
            _ => {}
        }
    }
}

impl HttpReply {
    /// The raw response body, normally bencoded.
    pub fn body(&self) -> &[u8] {
        &self.input[self.body..]
    }

    /// The value of the first header with this name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.input[..self.body], name)
    }
}
