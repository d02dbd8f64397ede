//! A client for `/api/v1` of a node, for the subcommands that ask one.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::api::{
    CertificateReport, CertificateRequest, ClusterStatus, EmergencyReport, EmergencyRequest, EventsReport, ListChanged,
    ListReport, ListRequest, ListsReport, NodesReport, PartitionsReport, PlayRequest, PlaysReport, SiteReport,
    TraceReport, TracesReport,
};
use super::reply::Problem;
use super::token::Token;
use crate::access::shared::ListName;

/// How long the node may take, unless the caller says otherwise.
const DEADLINE: Duration = Duration::from_secs(5);
/// The largest answer that is read, in bytes.
const MAX_ANSWER: usize = 64 << 20;

/// Asks the node at one operations address.
#[derive(Clone)]
pub struct ApiClient {
    address: String,
    token: Option<Token>,
    deadline: Duration,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("no answer within {0:?}")]
    Late(Duration),
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("the answer is cut off or longer than {MAX_ANSWER} bytes")]
    Body,
    #[error("the address cannot be asked")]
    Address,
    #[error("{status}: {detail}")]
    Refused {
        status: StatusCode,
        /// What the node says.
        detail: String,
    },
    #[error("the answer is none of a Tidings node: {0}")]
    Malformed(#[from] serde_json::Error),
}

impl ApiClient {
    /// For the node at `host:port`. It requires its token for changes, lists and plays, and from other hosts.
    pub fn new(address: &str, token: Option<Token>) -> Self {
        Self { address: address.to_owned(), token, deadline: DEADLINE }
    }

    /// Waits this long for an answer, instead of five seconds.
    pub fn within(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// The cluster as the node sees it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn cluster(&self) -> Result<ClusterStatus, ClientError> {
        self.get("/api/v1/cluster").await
    }

    /// All nodes of its cluster.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn nodes(&self) -> Result<NodesReport, ClientError> {
        self.get("/api/v1/nodes").await
    }

    /// What has happened to the nodes lately.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn events(&self) -> Result<EventsReport, ClientError> {
        self.get("/api/v1/events").await
    }

    /// Which nodes hold which partitions.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn partitions(&self) -> Result<PartitionsReport, ClientError> {
        self.get("/api/v1/partitions").await
    }

    /// The last traces of all nodes, as a query selects them: `slow`, `failed` and `limit=N`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn traces(&self, query: &str) -> Result<TracesReport, ClientError> {
        self.get(&format!("/api/v1/traces?{query}")).await
    }

    /// A trace as all nodes know it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn trace(&self, id: &str) -> Result<TraceReport, ClientError> {
        self.get(&format!("/api/v1/traces/{id}")).await
    }

    /// Makes the node hand its partitions over and stop.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn leave(&self) -> Result<(), ClientError> {
        self.request(Method::POST, "/api/v1/leave", Bytes::new()).await.map(|_| ())
    }

    /// The access lists that all nodes share.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn lists(&self) -> Result<ListsReport, ClientError> {
        self.get("/api/v1/lists").await
    }

    /// A page of an access list: at most `limit` entries, starting after the entry `after`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list(&self, name: ListName, after: Option<&str>, limit: usize) -> Result<ListReport, ClientError> {
        let after = after.map(|after| format!("&after={}", utf8_percent_encode(after, NON_ALPHANUMERIC)));
        self.get(&format!("/api/v1/lists/{name}?limit={limit}{}", after.unwrap_or_default())).await
    }

    /// Changes an access list on all nodes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn change_list(&self, name: ListName, change: &ListRequest) -> Result<ListChanged, ClientError> {
        let body = serde_json::to_vec(change)?;
        Ok(serde_json::from_slice(&self.request(Method::POST, &format!("/api/v1/lists/{name}"), body.into()).await?)?)
    }

    /// Whether the nodes are in emergency mode.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn emergency(&self) -> Result<EmergencyReport, ClientError> {
        self.get("/api/v1/emergency").await
    }

    /// Begins or ends emergency mode on all nodes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn change_emergency(&self, change: &EmergencyRequest) -> Result<EmergencyReport, ClientError> {
        let body = serde_json::to_vec(change)?;
        Ok(serde_json::from_slice(&self.request(Method::POST, "/api/v1/emergency", body.into()).await?)?)
    }

    /// The certificate for HTTPS that all nodes share.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn certificate(&self) -> Result<CertificateReport, ClientError> {
        self.get("/api/v1/certificate").await
    }

    /// Makes all nodes serve another certificate.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn share_certificate(&self, change: &CertificateRequest) -> Result<CertificateReport, ClientError> {
        let body = serde_json::to_vec(change)?;
        Ok(serde_json::from_slice(&self.request(Method::POST, "/api/v1/certificate", body.into()).await?)?)
    }

    /// What operators have published for the agents of sites.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn plays(&self) -> Result<PlaysReport, ClientError> {
        self.get("/api/v1/plays").await
    }

    /// Publishes a play for the agents of sites.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn publish_play(&self, play: &PlayRequest) -> Result<PlaysReport, ClientError> {
        let body = serde_json::to_vec(play)?;
        Ok(serde_json::from_slice(&self.request(Method::POST, "/api/v1/plays", body.into()).await?)?)
    }

    /// Reports to the node what the agent of its site has done.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn report_site(&self, report: &SiteReport) -> Result<SiteReport, ClientError> {
        let body = serde_json::to_vec(report)?;
        Ok(serde_json::from_slice(&self.request(Method::POST, "/api/v1/site", body.into()).await?)?)
    }

    /// The node's answer to a `GET` of this path.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        Ok(serde_json::from_slice(&self.request(Method::GET, path, Bytes::new()).await?)?)
    }

    async fn request(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, ClientError> {
        let (status, body) = timeout(self.deadline, self.exchange(method, path, body))
            .await
            .map_err(|_| ClientError::Late(self.deadline))??;
        if status == StatusCode::OK {
            return Ok(body);
        }
        // Older nodes answer with plain text.
        let detail = match serde_json::from_slice::<Problem>(&body) {
            Ok(problem) => problem.detail,
            Err(_) => String::from_utf8_lossy(&body).trim().to_owned(),
        };
        Err(ClientError::Refused { status, detail })
    }

    async fn exchange(&self, method: Method, path: &str, body: Bytes) -> Result<(StatusCode, Bytes), ClientError> {
        let stream = TcpStream::connect(&self.address).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let connection = tokio::spawn(connection);
        let mut request = Request::builder().method(method).uri(path).header(HOST, &self.address);
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token.authorization());
        }
        let request = request.body(Full::new(body)).map_err(|_| ClientError::Address)?;
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_ANSWER).collect().await.map_err(|_| ClientError::Body)?;
        connection.abort();
        Ok((status, body.to_bytes()))
    }
}
