//! Distributes certificate revocation lists (CRLs) through gossip. [`NodeVerifier`](crate::NodeVerifier) checks their
//! signatures.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use chitchat::Chitchat;
use x509_parser::prelude::{CertificateRevocationList, FromDer, ParsedExtension};

use crate::NodeId;

pub(super) const KEY: &str = "revoked";
/// Maximum total size of the CRLs that a node advertises; 100 certificates take about 5 KiB. Hex encoding doubles the
/// size, and the value shares a datagram with the digest of all nodes.
const MAX_BYTES: usize = 16 << 10;

/// Encodes as many CRLs as fit into the gossip value. Returns `None` if there are none to send.
pub(super) fn to_text(lists: &[Vec<u8>]) -> Option<String> {
    let Selection { sent, missing } = select(lists);
    if missing > 0 {
        tracing::warn!(
            event = "revocation_list_not_sent",
            missing,
            "certificate revocation list is too large for gossip: copy crl.pem to all nodes"
        );
    }
    (!sent.is_empty()).then(|| sent.into_iter().map(hex::encode).collect::<Vec<_>>().join(","))
}

struct Selection<'a> {
    sent: Vec<&'a [u8]>,
    /// Number of CAs whose newest CRL did not fit. Older CRLs add little and are not counted.
    missing: usize,
}

/// Selects CRLs up to [`MAX_BYTES`], newest first.
fn select(lists: &[Vec<u8>]) -> Selection<'_> {
    let mut lists: Vec<_> = lists.iter().map(|list| (signed(list), list.as_slice())).collect();
    // Within one second, the longer CRL is the newer.
    lists.sort_by_key(|((at, _), list)| Reverse((*at, list.len())));
    let mut remaining = MAX_BYTES;
    let mut authorities = BTreeSet::new();
    let mut selection = Selection { sent: Vec::new(), missing: 0 };
    for ((_, authority), list) in lists {
        let is_newest = authorities.insert(authority);
        if list.len() <= remaining {
            remaining -= list.len();
            selection.sent.push(list);
        } else if is_newest {
            selection.missing += 1;
        }
    }
    selection
}

/// Returns a CRL's signing time, in seconds since the Unix epoch, and its authority key identifier.
fn signed(list: &[u8]) -> (i64, Vec<u8>) {
    let Ok((_, list)) = CertificateRevocationList::from_der(list) else { return Default::default() };
    let authority = list.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    });
    (list.last_update().timestamp(), authority.unwrap_or_default())
}

/// Collects the CRLs that each other node advertises.
pub(super) fn collect(chitchat: &Chitchat) -> BTreeMap<NodeId, Vec<Vec<u8>>> {
    let mut lists = BTreeMap::<NodeId, Vec<Vec<u8>>>::new();
    for (id, state) in chitchat.node_states().iter().filter(|(id, _)| *id != chitchat.self_chitchat_id()) {
        if let Some(text) = state.get(KEY).filter(|text| text.len() <= 2 * MAX_BYTES + 64) {
            let decoded = text.split(',').filter_map(|list| hex::decode(list).ok());
            lists.entry(NodeId::from(&*id.node_id)).or_default().extend(decoded);
        }
    }
    lists
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair, RevokedCertParams,
        SerialNumber, date_time_ymd,
    };

    use super::*;

    type Authority = Issuer<'static, KeyPair>;

    fn authority() -> Authority {
        Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap())
    }

    /// Returns a CRL with `certificates` entries, signed on the given day of January.
    fn list(authority: &Authority, day: u8, certificates: u64) -> Vec<u8> {
        let this_update = date_time_ymd(2026, 1, day);
        let revoked = |number| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&[[0x40; 8], u64::to_be_bytes(number)].concat()),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update,
            next_update: date_time_ymd(9999, 12, 31),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: (0..certificates).map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(authority).unwrap().der().to_vec()
    }

    #[test]
    fn newest_crl_is_sent_or_reported() {
        let old = authority();
        let new = authority();
        let [long, later, latest] = [(1, 300), (2, 200), (3, 1)].map(|(day, count)| list(&old, day, count));
        let other = list(&new, 3, 200);
        let oversized = list(&new, 4, 1000);
        for (lists, sent, missing) in [
            // Later CRLs are shorter because entries have expired.
            (vec![&long, &later, &latest], vec![&latest, &later], 0),
            (vec![&long], vec![&long], 0),
            (vec![&long, &other], vec![&other], 1),
            (vec![&oversized, &other, &latest], vec![&other, &latest], 1),
            (vec![&oversized], vec![], 1),
        ] {
            let lists: Vec<_> = lists.into_iter().cloned().collect();
            let selection = select(&lists);
            assert_eq!((selection.sent, selection.missing), (sent.into_iter().map(Vec::as_slice).collect(), missing));
        }
    }
}
