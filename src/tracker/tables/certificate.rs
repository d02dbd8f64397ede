//! The table of the shared HTTPS certificate.

use serde_bytes::ByteBuf;

use crate::metadata::{Audit, ChangeHeader, RowMap, Schema};

/// A single row: the certificate chain and its private key, encrypted under the cluster secret.
pub struct CertificateSchema;

impl Schema for CertificateSchema {
    const NAME: &'static str = "certificate";
    const MAX_ROWS: usize = 1;

    type Key = ();
    type Value = ByteBuf;
    type Index = RowMap<(), ByteBuf>;

    fn log_change(header: &ChangeHeader) {
        let Audit { author, reason } = &header.audit;
        tracing::info!(event = "certificate_changed", author, reason, "shared certificate replaced");
    }
}
