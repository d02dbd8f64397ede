//! The right to order a certificate: a record on most of the name servers, with its holder and its end.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use crate::dns::{Change, DnsError, DnsServer, Kind, Plan, Record, RecordSet, Records, next_serial};

/// Seconds that resolvers may keep the records. The authorities ask the servers themselves.
const TTL: u32 = 20;

/// The right to order, which ends by itself.
pub struct Lease<'a> {
    record: Record,
    set: RecordSet,
    /// The servers that have the record: more than half.
    servers: Vec<&'a dyn DnsServer>,
}

impl<'a> Lease<'a> {
    /// Takes the lease for a name until a time, both in seconds since the Unix epoch; `None` if another agent has it,
    /// or not enough servers have accepted it.
    ///
    /// # Errors
    /// When it was not taken because servers could not be reached, or have refused.
    pub async fn take(
        servers: &'a [Box<dyn DnsServer>],
        name: &str,
        holder: &str,
        now: u32,
        until: u32,
    ) -> Result<Option<Self>, DnsError> {
        let record = Record { name: format!("_tidings-acme.{name}"), kind: Kind::Txt };
        let set = RecordSet::new(TTL, [format!("{holder} {until}")]);
        let serial = next_serial(servers, now).await;
        let taken = join_all(servers.iter().map(async |server| {
            let current = server.read(std::slice::from_ref(&record.name)).await?.remove(&record);
            if !is_free(current.as_ref(), holder, now) {
                return Err(DnsError::Conflict);
            }
            let change = Change { record: record.clone(), from: current, to: Some(set.clone()) };
            server.update(&Plan { changes: vec![change], unchanged: Records::new() }, serial).await?;
            Ok(&**server)
        }))
        .await;
        let mut lease = Self { record, set, servers: Vec::new() };
        let (mut failure, mut is_taken) = (None, false);
        for taken in taken {
            match taken {
                Ok(server) => lease.servers.push(server),
                // The authority may ask this server, which would lack the proof.
                Err(DnsError::Conflict) => is_taken = true,
                Err(error) => failure = Some(error),
            }
        }
        // Servers that cannot compare do not keep two agents apart.
        let taken = lease.servers.iter().filter(|server| server.compares()).count();
        if !is_taken && taken * 2 > servers.iter().filter(|server| server.compares()).count() {
            return Ok(Some(lease));
        }
        lease.give_back(now).await;
        failure.filter(|_| !is_taken).map_or(Ok(None), Err)
    }

    /// Publishes texts on the servers that have the lease, as long as it is still there. Each name gets its texts as
    /// records; without any, it loses its records.
    ///
    /// # Errors
    /// When one of them does not take the texts.
    pub async fn publish(&self, texts: &[(String, BTreeSet<String>)], now: u32) -> Result<(), DnsError> {
        let serial = self.next_serial(now).await;
        let published = join_all(self.servers.iter().map(async |server| {
            let names: Vec<_> = texts.iter().map(|(name, _)| name.clone()).collect();
            let mut current = server.read(&names).await?;
            let change = |(name, values): &(String, BTreeSet<String>)| {
                let record = Record { name: name.clone(), kind: Kind::Txt };
                let to = (!values.is_empty()).then(|| RecordSet::new(TTL, values.iter().cloned()));
                Change { from: current.remove(&record), record, to }
            };
            let changes: Vec<_> = texts.iter().map(change).filter(|change| change.from != change.to).collect();
            let unchanged = Records::from([(self.record.clone(), self.set.clone())]);
            if changes.is_empty() { Ok(()) } else { server.update(&Plan { changes, unchanged }, serial).await }
        }))
        .await;
        // An authority may ask any of them.
        published.into_iter().collect()
    }

    /// Waits until an authority sees what was published, whichever server it asks.
    ///
    /// # Errors
    /// See [`DnsError`].
    pub async fn settle(&self) -> Result<(), DnsError> {
        join_all(self.servers.iter().map(|server| server.settle())).await.into_iter().collect()
    }

    /// Lets other agents order again.
    pub async fn give_back(self, now: u32) {
        let serial = self.next_serial(now).await;
        let change = Change { record: self.record.clone(), from: Some(self.set.clone()), to: None };
        let plan = Plan { changes: vec![change], unchanged: Records::new() };
        // Where this fails, the lease expires by itself.
        join_all(self.servers.iter().map(|server| server.update(&plan, serial))).await;
    }

    async fn next_serial(&self, now: u32) -> u32 {
        let serials = join_all(self.servers.iter().map(|server| server.serial())).await;
        serials.into_iter().flatten().max().unwrap_or_default().saturating_add(1).max(now)
    }
}

/// Whether an agent may take the lease, as far as one server knows.
fn is_free(current: Option<&RecordSet>, holder: &str, now: u32) -> bool {
    let is_over = |text: &String| match text.rsplit_once(' ') {
        Some((other, until)) => other == holder || until.parse().is_ok_and(|until: u32| until < now),
        None => false,
    };
    current.is_none_or(|set| set.values.iter().all(is_over))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_free_when_it_is_over_or_ones_own() {
        let set = |text: &str| RecordSet::new(TTL, [text.to_owned()]);
        assert!(is_free(None, "a", 100));
        assert!(is_free(Some(&set("a 200")), "a", 100));
        assert!(!is_free(Some(&set("b 200")), "a", 100));
        assert!(!is_free(Some(&set("b 100")), "a", 100));
        assert!(is_free(Some(&set("b 99")), "a", 100));
        assert!(!is_free(Some(&set("something else")), "a", 100));
    }
}
