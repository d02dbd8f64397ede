//! A prober as a service: `/metrics` with the targets of the command line, and `/probe` for any target, as Prometheus'
//! multi-target exporters offer it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use hyper::header::ACCEPT;
use hyper::{Method, Request, StatusCode};
use percent_encoding::percent_decode_str;
use rand::SeedableRng;
use rand::rngs::{StdRng, SysRng};

use super::args::Spec;
use super::module::Module;
use super::outcome::{Outcome, exposition};
use super::round::Round;
use super::target::resolve;
use crate::small_server::{self, Reply, reply, text};
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::telemetry::exposition::{Exposition, Format};
use tidings_common::telemetry::probe_metrics;

/// The most probes over HTTP at a time; more are refused.
const PROBES: usize = 32;
/// The most addresses of one name that are probed.
const ADDRESSES: usize = 16;

const HELP: &str = "\
here are
  /metrics                          the targets of the command line
  /probe?module=M&target=URL        a probe of this target, now
M is udp_announce, http_announce, https_announce, scrape, replication (target=URL,URL), dns or certificate.
";

/// What the handlers of requests share.
pub struct Service {
    /// The limits of the command line.
    template: Spec,
    vantage: String,
    clock: SystemClock,
    /// How many probes run.
    running: RefCell<usize>,
    /// The last outcomes of the targets of the command line.
    last: RefCell<BTreeMap<(Module, String), Outcome>>,
    /// How many of their probes passed and failed.
    rounds: RefCell<BTreeMap<(Module, String), [u64; 2]>>,
}

impl Service {
    /// Serves at an address, as a task of the current `LocalSet`.
    ///
    /// # Errors
    /// When it cannot listen there.
    pub async fn start(listen: SocketAddr, template: Spec, vantage: String) -> anyhow::Result<Rc<Self>> {
        let service = Self {
            template,
            vantage,
            clock: SystemClock::start(),
            running: RefCell::default(),
            last: RefCell::default(),
            rounds: RefCell::default(),
        };
        let service = Rc::new(service);
        let answering = service.clone();
        small_server::listen(listen, async move |request| answering.answer(&request).await).await?;
        Ok(service)
    }

    /// Takes note of a round over the targets of the command line.
    pub fn note(&self, round: &Round<'_>) {
        let of_targets = round
            .probes
            .iter()
            .map(|probe| ((Module::of(probe.url.scheme), probe.url.to_string()), Outcome::of(probe)));
        let mut all: Vec<_> = of_targets.collect();
        if !round.pairs.is_empty() {
            let targets: Vec<String> = round.probes.iter().map(|probe| probe.url.to_string()).collect();
            all.push(((Module::Replication, targets.join(",")), Outcome::of_all(round)));
        }
        for (key, outcome) in all {
            self.rounds.borrow_mut().entry(key.clone()).or_default()[usize::from(!outcome.passed)] += 1;
            self.last.borrow_mut().insert(key, outcome);
        }
    }

    fn metrics(&self, format: Format) -> Exposition {
        let mut out = exposition(format, &self.vantage, &self.last.borrow());
        let rounds = self.rounds.borrow();
        let counts = rounds.iter().flat_map(|((module, target), [passed, failed])| {
            [("passed", passed), ("failed", failed)].map(|(outcome, count)| {
                ([&*self.vantage, module.label(), target, outcome].map(str::to_owned), *count as f64)
            })
        });
        out.by_label(&probe_metrics::ROUNDS, counts);
        out
    }

    async fn answer<B>(&self, request: &Request<B>) -> Reply {
        if request.method() != Method::GET {
            return text(StatusCode::METHOD_NOT_ALLOWED, "use GET\n");
        }
        let format = Format::accepted(request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()));
        match request.uri().path() {
            "/metrics" => reply(StatusCode::OK, format.content_type(), self.metrics(format).text()),
            "/healthz" => text(StatusCode::OK, "ok\n"),
            "/probe" => match self.asked(request.uri().query().unwrap_or_default()) {
                Err(error) => text(StatusCode::BAD_REQUEST, &format!("{error:#}\n")),
                Ok((module, target, spec)) => self.probe(format, module, target, &spec).await,
            },
            _ => text(StatusCode::NOT_FOUND, HELP),
        }
    }

    /// The module, the target and what to check.
    fn asked(&self, query: &str) -> anyhow::Result<(Module, String, Spec)> {
        let value = |name: &str| {
            let pair = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
            pair.map(|value| percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned())
        };
        let target =
            value("target").context("the target is missing: /probe?module=udp_announce&target=udp://HOST:PORT")?;
        let module = match value("module") {
            Some(name) => Module::parse(&name)?,
            None => Module::of(target.parse::<tidings_protocol::client::TrackerUrl>()?.scheme),
        };
        let spec = module.spec(&self.template, &target)?;
        Ok((module, target, spec))
    }

    async fn probe(&self, format: Format, module: Module, target: String, spec: &Spec) -> Reply {
        let Some(_running) = Running::begin(&self.running) else {
            return text(StatusCode::SERVICE_UNAVAILABLE, "too many probes run already\n");
        };
        let outcome = match module {
            Module::Dns => self.every_address(spec).await,
            _ => self.round(spec).await,
        };
        let metrics = exposition(format, &self.vantage, &[((module, target), outcome)].into());
        reply(StatusCode::OK, format.content_type(), metrics.text())
    }

    async fn round(&self, spec: &Spec) -> Outcome {
        let Ok(mut random) = StdRng::try_from_rng(&mut SysRng) else {
            return Outcome::failed("no_random", Duration::ZERO);
        };
        let mut round = Round::new(spec, &self.clock, &mut random);
        round.run().await;
        round.stop(false).await;
        Outcome::of_all(&round)
    }

    /// Probes each address of the target's name by itself.
    async fn every_address(&self, spec: &Spec) -> Outcome {
        let began = self.clock.uptime();
        let addrs = match resolve(&spec.targets[0], spec).await {
            Ok(addrs) => addrs,
            Err(reason) => return Outcome::failed(reason.word(), self.clock.uptime().saturating_sub(began)),
        };
        let probes = addrs.into_iter().take(ADDRESSES).map(|addr| async move {
            let spec = Spec { address: Some(addr), ..spec.clone() };
            (addr, self.round(&spec).await)
        });
        let mut all = Outcome::nothing();
        for (addr, outcome) in join_all(probes).await {
            all.add_address(addr, outcome);
        }
        all
    }
}

/// One of [`PROBES`], given back when it is dropped.
struct Running<'a>(&'a RefCell<usize>);

impl<'a> Running<'a> {
    fn begin(count: &'a RefCell<usize>) -> Option<Self> {
        let mut running = count.borrow_mut();
        if *running >= PROBES {
            return None;
        }
        *running += 1;
        Some(Self(count))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        *self.0.borrow_mut() -= 1;
    }
}
