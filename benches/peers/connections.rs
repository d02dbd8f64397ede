//! One connection per announce, as real clients use HTTP: Tidings against opentracker.

use anyhow::{Context, Result, ensure};

use crate::args::Args;
use crate::http_client::{PEERS_WANTED, Population};
use crate::http_load::HttpLoad;
use crate::install::Tools;
use crate::report::Rows;
use crate::servers::{BareReply, Server, Transport};
use crate::subject::Subject;

pub fn rounds(args: &Args, tools: &Tools) -> Result<Rows> {
    let subjects = [Subject::Opentracker, Subject::Tidings, Subject::Reference];
    let subjects = subjects.into_iter().filter(|it| *it != Subject::Reference || args.reference.is_some());
    let load = HttpLoad::new(tools, Population::Leechers)?;
    let mut rows = Rows::default();
    for round in 1..=args.rounds {
        let mut loads = Vec::new();
        for subject in subjects.clone() {
            let server = Server::start(tools, subject, Transport::Http, BareReply::Bytes(0))?;
            let sample = load.fill(&server).with_context(|| format!("{subject} (log: {})", server.log().display()))?;
            let peers = sample.peers_per_reply;
            ensure!(peers == PEERS_WANTED as f64, "{subject} returns {peers} peers per reply, not {PEERS_WANTED}");
            loads.push((server, sample));
        }
        for _ in 0..args.seconds {
            loads.iter_mut().try_for_each(|(server, sample)| load.take_turn(server, sample))?;
        }
        for (server, sample) in loads {
            crate::progress("Connections", round, args, server.subject, &sample);
            rows.push(server.subject, sample);
        }
    }
    Ok(rows)
}
