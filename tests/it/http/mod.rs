//! The HTTP frontend at byte level, through real sockets.

mod announce;
mod full_scrape;
mod harness;
mod kept_connections;
mod pipelining;
mod post;
mod protocol;
mod proxy_protocol;
mod tls;
mod unix_socket;
