//! Lease that serializes certificate orders: a TXT record, `AGENT EXPIRY`, on a majority of the name servers.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use crate::dns::{
    ChangeSet, DnsError, DnsServer, RecordChange, RecordKey, RecordSet, RecordType, Records, next_serial,
};

/// In seconds.
const TTL: u32 = 20;
/// A CA's resolver must not keep the challenge of one order for the next.
const CHALLENGE_TTL: u32 = 0;

/// An exclusive, expiring right to order a certificate.
pub(crate) struct Lease<'a> {
    record: RecordKey,
    set: RecordSet,
    /// Servers that hold the lease record.
    servers: Vec<&'a dyn DnsServer>,
}

impl<'a> Lease<'a> {
    /// Acquires the lease for `name`. Times are in Unix seconds. Returns `None` if the lease is held or contended.
    ///
    /// # Errors
    /// Fails if unreachable or failing servers prevented a majority.
    pub(crate) async fn acquire(
        servers: &'a [Box<dyn DnsServer>],
        name: &str,
        agent: &str,
        now: u32,
        until: u32,
    ) -> Result<Option<Self>, DnsError> {
        let record = RecordKey { name: format!("_tidings-acme.{name}"), kind: RecordType::Txt };
        let set = RecordSet::new(TTL, [format!("{agent} {until}")]);
        let serial = next_serial(servers, now).await;
        let taken = join_all(servers.iter().map(async |server| {
            let current = server.read(std::slice::from_ref(&record.name)).await?.remove(&record);
            if !is_free(current.as_ref(), agent, now) {
                return Err(DnsError::Conflict);
            }
            let change = RecordChange { record: record.clone(), from: current, to: Some(set.clone()) };
            server.update(&ChangeSet { changes: vec![change], unchanged: Records::new() }, serial).await?;
            Ok(&**server)
        }))
        .await;
        let mut lease = Self { record, set, servers: Vec::new() };
        let mut failure = None;
        let mut is_taken = false;
        for taken in taken {
            match taken {
                Ok(server) => lease.servers.push(server),
                // One conflict defeats a majority: the CA may query this server, which would lack the challenge record.
                Err(DnsError::Conflict) => is_taken = true,
                Err(error) => failure = Some(error),
            }
        }
        // Servers without compare-and-swap cannot provide mutual exclusion.
        let taken = lease.servers.iter().filter(|server| server.supports_cas()).count();
        if !is_taken && taken * 2 > servers.iter().filter(|server| server.supports_cas()).count() {
            return Ok(Some(lease));
        }
        lease.release(now).await;
        match failure {
            Some(error) if !is_taken => Err(error),
            _ => Ok(None),
        }
    }

    /// Replaces the TXT records of each name, conditional on still holding the lease. An empty set deletes them.
    pub(crate) async fn publish(&self, texts: &[(String, BTreeSet<String>)], now: u32) -> Result<(), DnsError> {
        let serial = next_serial(&self.servers, now).await;
        let published = join_all(self.servers.iter().map(async |server| {
            let names: Vec<_> = texts.iter().map(|(name, _)| name.clone()).collect();
            let mut current = server.read(&names).await?;
            let change = |(name, values): &(String, BTreeSet<String>)| {
                let record = RecordKey { name: name.clone(), kind: RecordType::Txt };
                let to = (!values.is_empty()).then(|| RecordSet::new(CHALLENGE_TTL, values.iter().cloned()));
                RecordChange { from: current.remove(&record), record, to }
            };
            let changes: Vec<_> = texts.iter().map(change).filter(|change| change.from != change.to).collect();
            let unchanged = Records::from([(self.record.clone(), self.set.clone())]);
            if changes.is_empty() { Ok(()) } else { server.update(&ChangeSet { changes, unchanged }, serial).await }
        }))
        .await;
        // The CA may query any server, so all must succeed.
        published.into_iter().collect()
    }

    /// Returns the target of a CNAME in the zone, or `None` if `name` is none.
    pub(crate) async fn cname(&self, name: &str) -> Result<Option<String>, DnsError> {
        let Some(server) = self.servers.first() else { return Ok(None) };
        match server.read(&[name.to_owned()]).await {
            Err(DnsError::Alias { target, .. }) if !target.is_empty() => Ok(Some(target)),
            other => other.map(|_| None),
        }
    }

    /// Waits until all authoritative servers have the published TXT `value` at `name`.
    pub(crate) async fn wait_for_propagation(&self, name: &str, value: &str) -> Result<(), DnsError> {
        join_all(self.servers.iter().map(|server| server.wait_for_propagation(name, value))).await.into_iter().collect()
    }

    pub(crate) async fn release(self, now: u32) {
        let serial = next_serial(&self.servers, now).await;
        let change = RecordChange { record: self.record.clone(), from: Some(self.set.clone()), to: None };
        let change_set = ChangeSet { changes: vec![change], unchanged: Records::new() };
        // On failure the lease simply expires.
        join_all(self.servers.iter().map(|server| server.update(&change_set, serial))).await;
    }
}

/// Whether the lease record on one server is absent, expired or held by `agent`.
fn is_free(current: Option<&RecordSet>, agent: &str, now: u32) -> bool {
    let is_available = |text: &String| match text.rsplit_once(' ') {
        Some((other, until)) => other == agent || until.parse().is_ok_and(|until: u32| until < now),
        None => false,
    };
    current.is_none_or(|set| set.values.iter().all(is_available))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_or_own_lease_is_free() {
        let set = |text: &str| RecordSet::new(TTL, [text.to_owned()]);
        assert!(is_free(None, "a", 100));
        assert!(is_free(Some(&set("a 200")), "a", 100));
        assert!(!is_free(Some(&set("b 200")), "a", 100));
        assert!(!is_free(Some(&set("b 100")), "a", 100));
        assert!(is_free(Some(&set("b 99")), "a", 100));
        assert!(!is_free(Some(&set("something else")), "a", 100));
    }
}
