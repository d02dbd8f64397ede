//! A client of the console.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Requests the event stream of a view. The overview has an empty name.
pub fn open_stream(admin: SocketAddr, view: &str) -> TcpStream {
    let mut stream = TcpStream::connect(admin).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    write!(stream, "GET /console/live/{view} HTTP/1.1\r\nhost: {admin}\r\n\r\n").unwrap();
    stream
}
