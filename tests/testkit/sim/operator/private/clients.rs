//! Clients that announce to any node.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use rand::RngExt;
use tidings_accounting::{AccountId, Counters, Observation, Recorded, Report, Totals};
use tidings_protocol::Event;
use tokio::task::JoinHandle;

use super::oracle::{Nodes, Promise};
use super::{NODES, Operator};
use crate::sim::plan;
use crate::transfers::Transfers;

const CLIENTS: u32 = 8;
/// Chance that an idle client announces in a step.
const ANNOUNCE_CHANCE: f64 = 0.06;

pub(super) struct Client {
    account: AccountId,
    transfers: Transfers,
    /// UDP has no `tracker id`.
    echoes: bool,
    echo: Option<Observation>,
    /// Whether it starts a new account at a restart. The others have long histories.
    moves_on: bool,
    request: Option<Request>,
    is_done: bool,
}

/// An announce whose reply has not been collected.
struct Request {
    receiver: usize,
    report: Report,
    /// The receiver's wall-clock time, in seconds since the Unix epoch.
    time: u32,
    task: JoinHandle<Recorded>,
    /// The nodes that have lost data since it was sent.
    destroyed: Nodes,
}

/// The clients, and the bytes that each has reported or tried to report.
pub(super) struct Clients {
    all: Vec<Client>,
    pub transferred: BTreeMap<AccountId, [u64; 2]>,
}

impl Clients {
    /// Without a `tracker id`, only the nodes' clocks can order the announces of a client that moves between them.
    pub(super) fn new(has_wrong_clocks: bool) -> Self {
        let client = |user| Client {
            account: AccountId::new(user, 1),
            transfers: Transfers::default(),
            echoes: has_wrong_clocks || user % 3 != 0,
            echo: None,
            moves_on: user >= 2,
            request: None,
            is_done: false,
        };
        Self { all: (0..CLIENTS).map(client).collect(), transferred: BTreeMap::new() }
    }

    /// Whether the client of an account sends the `tracker id` back.
    pub(super) fn echoes(&self, account: AccountId) -> bool {
        self.all.iter().any(|client| client.account.user == account.user && client.echoes)
    }

    /// Describes an account that has more bytes than its client has reported.
    pub(super) fn excess_credit(&self, totals: &BTreeMap<AccountId, Totals>) -> Option<String> {
        totals.iter().find_map(|(account, found)| {
            let [uploaded, downloaded] = self.transferred.get(account).copied().unwrap_or_default();
            let is_too_much = found.uploaded > uploaded || found.downloaded > downloaded;
            is_too_much.then(|| format!("{account:?} has {found:?}, not {uploaded} and {downloaded} bytes"))
        })
    }

    pub(super) fn is_any_waiting(&self) -> bool {
        self.all.iter().any(|client| client.request.is_some())
    }

    pub(super) fn mark_destroyed(&mut self, node: usize) {
        for request in self.all.iter_mut().filter_map(|client| client.request.as_mut()) {
            request.destroyed |= 1 << node;
        }
    }

    pub(super) fn are_done(&self) -> bool {
        self.all.iter().all(|client| client.is_done)
    }
}

impl Operator<'_> {
    /// Collects replies, and sends new announces. A client repeats an announce until it is answered.
    pub(super) fn run_clients(&mut self, must_finish: bool) {
        self.collect_replies(must_finish);
        self.send_announces();
    }

    pub(super) fn collect_replies(&mut self, must_finish: bool) {
        for client in &mut self.clients.all {
            let Some(request) = &mut client.request else { continue };
            let Some(recorded) = (&mut request.task).now_or_never() else { continue };
            let Some(Request { receiver, report, time, destroyed, .. }) = client.request.take() else { continue };
            // The receiver may have been killed.
            let Ok(recorded) = recorded else { continue };
            let Ok(stamp) = recorded.result else { continue };
            // A `started` that has not waited for a disk promises nothing, and its loss must cost nothing.
            if let Some(timeline) = recorded.timeline() {
                let write = timeline.writes.iter().find(|write| write.error.is_none()).expect("it is stored");
                let holder = (0..NODES)
                    .find(|holder| write.node == Some(plan::name(*holder).as_str().into()))
                    .unwrap_or(receiver);
                let holder = Some(holder).filter(|holder| destroyed & 1 << holder == 0);
                let credit = Promise::Credit(client.account, client.transfers.totals);
                self.oracle.promise(credit, receiver, holder, self.world.now());
            }
            client.echo = client.echoes.then(|| report.receipt(stamp, time));
            let has_stopped = client.transfers.event == Event::Stopped;
            client.is_done = !client.transfers.advance(&mut self.random, must_finish);
            if has_stopped && client.moves_on && self.random.random_bool(0.3) {
                client.account.torrent += 1;
                client.transfers = Transfers::default();
                client.echo = None;
            }
        }
    }

    fn send_announces(&mut self) {
        let is_serving = |node: &usize| self.world.node(*node, |state| state.serving.is_some());
        let processes: Vec<_> = (0..NODES)
            .map(|node| self.process(node).filter(|it| is_serving(&node) && it.private.has_tables()))
            .collect();
        for client in self.clients.all.iter_mut().filter(|client| !client.is_done && client.request.is_none()) {
            let receiver = self.random.random_range(0..NODES);
            let Some(process) = processes[receiver].as_ref().filter(|_| self.random.random_bool(ANNOUNCE_CHANCE))
            else {
                continue;
            };
            let Transfers { event, uploaded, downloaded, left, totals } = client.transfers;
            let counters = Counters::new(uploaded, downloaded, 0);
            let report =
                Report { event, counters, left, echo: client.echo, will_echo: client.echoes, ..Report::default() };
            let account = client.account;
            self.clients.transferred.insert(account, totals);
            let accounting = process.private.accounting.clone();
            let sent = report.clone();
            let task = process.running.runtime.spawn(async move { accounting.record_timed(account, sent).await });
            let time = process.private.unix_seconds() as u32;
            client.request = Some(Request { receiver, report, time, task, destroyed: 0 });
        }
    }
}
