//! Who may send which requests. Other hosts need the token, unless the operator trusts their network. Requests that a
//! foreign page makes through an operator's browser are refused: those of another site's forms and scripts, and those of
//! scripts whose host name suddenly resolves to a private address (DNS rebinding).

use std::net::IpAddr;

use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderValue, ORIGIN, WWW_AUTHENTICATE};
use hyper::http::uri::Authority;
use hyper::{Method, Request, StatusCode};
use ipnet::IpNet;

use super::reply::{self, Reply};
use super::token::Token;
use tidings_common::config::Settings;

/// Domain suffixes that strangers cannot register: RFC 2606, 6761, 6762, 8375, ICANN's `.internal`, and Kubernetes' `.svc`.
const PRIVATE: [&str; 6] = [".localhost", ".local", ".internal", ".home.arpa", ".test", ".svc"];

/// What requests are checked against.
pub(super) struct Access {
    /// Names of this node, in lower case.
    hosts: Vec<String>,
    /// Networks that may read without a token.
    readers: Vec<IpNet>,
    token: Option<Token>,
}

/// Why a request is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the Host of this request is no name of this node: use an IP address, or list the name in ops.hosts")]
    Host,
    #[error("this request comes from a page of another site")]
    CrossSite,
    #[error(
        "this needs the node's token, in its ops.token_file: as the password of any user, or in the header \"Authorization: Bearer \
         TOKEN\". Networks in ops.trusted_readers may read without it"
    )]
    NoToken,
    #[error(
        "this node has no token to check: set ops.token_file or node.data_dir, or list your network in ops.trusted_readers"
    )]
    NoTokenFile,
}

/// The two ends of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ends {
    pub client: IpAddr,
    pub here: IpAddr,
}

impl Refusal {
    /// The answer to a request for this path.
    pub(super) fn reply(&self, path: &str) -> Reply {
        let mut reply = reply::error(path, self.status(), &self.to_string());
        if reply.status() == StatusCode::UNAUTHORIZED {
            for scheme in [r#"Basic realm="tidings""#, "Bearer"] {
                reply.headers_mut().append(WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
            }
        }
        reply
    }

    fn status(&self) -> StatusCode {
        match self {
            Self::Host => StatusCode::MISDIRECTED_REQUEST,
            Self::CrossSite | Self::NoTokenFile => StatusCode::FORBIDDEN,
            Self::NoToken => StatusCode::UNAUTHORIZED,
        }
    }
}

impl Access {
    pub(super) fn new(settings: &Settings, token: Option<Token>) -> Self {
        let own = [Some(&settings.node.id), settings.cluster.advertise.as_ref()].into_iter().flatten();
        let hosts = settings.ops.hosts.iter().chain(own).map(|host| host.to_ascii_lowercase()).collect();
        Self { hosts, readers: settings.ops.trusted_readers.clone(), token }
    }

    /// Whether a request may be answered at all.
    pub(super) fn check<B>(&self, request: &Request<B>, ends: Ends) -> Result<(), Refusal> {
        let headers = request.headers();
        let host = match request.uri().authority() {
            Some(authority) => Some(authority.clone()),
            None => host(headers)?,
        };
        if is_cross_site(request.method(), headers, host.as_ref()) {
            return Err(Refusal::CrossSite);
        }
        // Load balancers send any Host, and these paths reveal nothing.
        if matches!(request.uri().path(), "/healthz" | "/readyz" | "/" | "*") {
            return Ok(());
        }
        match host {
            Some(host) if !self.is_own(host.host()) => Err(Refusal::Host),
            _ if self.may_read(ends) => Ok(()),
            _ => self.check_token(headers),
        }
    }

    /// Whether a client needs no token to read.
    fn may_read(&self, Ends { client, here }: Ends) -> bool {
        let client = client.to_canonical();
        client.is_loopback() || client == here.to_canonical() || self.readers.iter().any(|net| net.contains(&client))
    }

    /// Whether a request carries the token.
    pub(super) fn check_token(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let token = self.token.as_ref().ok_or(Refusal::NoTokenFile)?;
        let borne = headers.get(AUTHORIZATION).ok_or(Refusal::NoToken)?;
        if token.is_in(borne.as_bytes()) { Ok(()) } else { Err(Refusal::NoToken) }
    }

    /// Addresses cannot be rebound, and neither can names without a dot (of services and containers) or under [`PRIVATE`].
    fn is_own(&self, host: &str) -> bool {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&host);
        bare.parse::<IpAddr>().is_ok()
            || !host.contains('.')
            || PRIVATE.iter().any(|ending| host.ends_with(ending))
            || self.hosts.contains(&host)
    }
}

/// The `Host` of a request, if it has one: programs that speak HTTP/1.0 need not send it, browsers always do.
fn host(headers: &HeaderMap) -> Result<Option<Authority>, Refusal> {
    let mut lines = headers.get_all(HOST).iter();
    let Some(line) = lines.next() else { return Ok(None) };
    let host = Authority::try_from(line.as_bytes()).map_err(|_| Refusal::Host)?;
    let is_plain = lines.next().is_none() && !host.as_str().contains('@');
    if is_plain { Ok(Some(host)) } else { Err(Refusal::Host) }
}

/// Whether the browser says that a page of another site made this request. Following a link from there is fine.
fn is_cross_site(method: &Method, headers: &HeaderMap, host: Option<&Authority>) -> bool {
    let is_foreign = |origin: &[u8]| {
        let site = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
        site.zip(host).is_none_or(|(site, host)| !site.eq_ignore_ascii_case(host.as_str().as_bytes()))
    };
    if headers.get_all(ORIGIN).iter().any(|origin| is_foreign(origin.as_bytes())) {
        return true;
    }
    let is_link = matches!(*method, Method::GET | Method::HEAD)
        && headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate");
    let is_ours = |site: &str| matches!(site, "same-origin" | "none") || is_link;
    headers.get_all("sec-fetch-site").iter().any(|site| !site.to_str().is_ok_and(is_ours))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(path: &str, headers: &[(&str, &str)]) -> Result<(), Refusal> {
        let mut settings = Settings::default();
        settings.ops.hosts = vec!["Ops.example.org".into()];
        settings.cluster.advertise = Some("eu-1.example.org".into());
        let builder = Request::builder().method(if path == "/api/v1/leave" { "POST" } else { "GET" }).uri(path);
        let request = headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value));
        let ends = Ends { client: "127.0.0.1".parse().unwrap(), here: "127.0.0.1".parse().unwrap() };
        Access::new(&settings, None).check(&request.body(()).unwrap(), ends)
    }

    #[test]
    fn other_hosts_need_the_token_to_read() {
        let mut settings = Settings::default();
        settings.ops.trusted_readers = vec!["10.1.0.0/16".parse().unwrap()];
        let dir = tempfile::tempdir().unwrap();
        settings.ops.token_file = Some(dir.path().join("token"));
        let token = Token::of_node(&settings, [1; 32]).unwrap().unwrap();
        let authorization = token.authorization();
        let access = Access::new(&settings, Some(token));
        let checked = |client: &str, path: &str, authorization: Option<&str>| {
            let builder = Request::builder().uri(path).header("host", "10.2.0.1:7070");
            let request =
                authorization.into_iter().fold(builder, |builder, value| builder.header("authorization", value));
            let ends = Ends { client: client.parse().unwrap(), here: "::ffff:10.2.0.1".parse().unwrap() };
            access.check(&request.body(()).unwrap(), ends)
        };
        for near in ["127.0.0.1", "::1", "10.2.0.1", "10.1.2.3", "::ffff:10.1.2.3"] {
            assert_eq!(checked(near, "/metrics", None), Ok(()), "{near}");
        }
        for far in ["10.2.0.2", "192.0.2.1", "2001:db8::1"] {
            for path in ["/metrics", "/console/", "/api/v1/nodes"] {
                assert_eq!(checked(far, path, None), Err(Refusal::NoToken), "{far} {path}");
                assert_eq!(checked(far, path, Some("Bearer 0101010101010101")), Err(Refusal::NoToken), "{far} {path}");
                assert_eq!(checked(far, path, Some(&authorization)), Ok(()), "{far} {path}");
            }
            assert_eq!(checked(far, "/healthz", None), Ok(()), "{far}");
        }
    }

    #[test]
    fn a_host_is_a_name_that_no_stranger_can_have() {
        for own in [
            "127.0.0.1",
            "127.0.0.1:7070",
            "[::1]:7070",
            "localhost:7070",
            "eu-1:8080",
            "tidings.default.svc:7070",
            "tidings.default.svc.cluster.local",
            "OPS.example.org:7070",
            "eu-1.example.org.",
        ] {
            assert_eq!(checked("/metrics", &[("host", own)]), Ok(()), "{own}");
        }
        assert_eq!(checked("/metrics", &[]), Ok(()), "HTTP/1.0");
        for foreign in ["evil.example", "evil.example:7070", "127.0.0.1.evil.example", "localhost@evil.example", ""] {
            assert_eq!(checked("/metrics", &[("host", foreign)]), Err(Refusal::Host), "{foreign}");
            assert_eq!(checked("/api/v1/leave", &[("host", foreign)]), Err(Refusal::Host), "{foreign}");
        }
        assert_eq!(checked("/metrics", &[("host", "localhost"), ("host", "evil.example")]), Err(Refusal::Host));
        assert_eq!(checked("http://evil.example/metrics", &[("host", "localhost")]), Err(Refusal::Host));
        assert_eq!(checked("/healthz", &[("host", "tracker.example")]), Ok(()));
    }

    #[test]
    fn pages_of_other_sites_are_refused_everywhere() {
        let host = ("host", "127.0.0.1:7070");
        for path in ["/metrics", "/healthz", "/api/v1/leave"] {
            for foreign in [
                ("origin", "https://evil.example"),
                ("origin", "null"),
                ("origin", "http://127.0.0.1:8080"),
                ("sec-fetch-site", "cross-site"),
                ("sec-fetch-site", "same-site"),
            ] {
                assert_eq!(checked(path, &[host, foreign]), Err(Refusal::CrossSite), "{path} {foreign:?}");
            }
            for own in
                [("origin", "http://127.0.0.1:7070"), ("sec-fetch-site", "same-origin"), ("sec-fetch-site", "none")]
            {
                assert_eq!(checked(path, &[host, own]), Ok(()), "{path} {own:?}");
            }
        }
        let link = [host, ("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")];
        assert_eq!(checked("/metrics", &link), Ok(()));
        assert_eq!(checked("/api/v1/leave", &link), Err(Refusal::CrossSite));
    }
}
