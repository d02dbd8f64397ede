//! Writes that another node stores, because this one cannot.

use std::time::Duration;

use tidings_cluster::link::{Class, Link};

use super::Table;
use crate::metadata::change::{Audit, Change, ChangeKind, Version, VersionVector, keep_first_per_key, stable_hash};
use crate::metadata::schema::{Row, Schema};
use crate::metadata::sync::{MetadataReply, MetadataRequest};

const TIMEOUT: Duration = Duration::from_secs(10);

impl<S: Schema> Table<S> {
    /// Puts rows into the table of another node, and returns whether it has stored them. `stamp` is that of the last call.
    pub(crate) async fn put_at(&self, link: &Link, mut puts: Vec<Row<S>>, stamp: &mut u64) -> bool {
        keep_first_per_key(&mut puts);
        *stamp = self.next_version().stamp.max(*stamp + 1);
        // A vector that covers a change claims all earlier ones of its writer, so each recipient needs a writer of its own.
        let writer = stable_hash(&(self.shared.writer, link.target().id.as_str(), link.target().incarnation));
        let header = self.header(
            Version { stamp: *stamp, writer },
            ChangeKind::Put,
            Audit::automatic("handed over"),
            puts.len(),
        );
        let Ok(change) = (Change::<S> { header, puts, deletes: Vec::new() }).encode() else { return false };
        let mut covered = VersionVector::default();
        covered.advance(writer, *stamp);
        let request = MetadataRequest::Merge {
            table: S::NAME.into(),
            changes: vec![change.into()],
            source: covered.clone(),
            covered,
        };
        matches!(link.call(Class::Bulk, &request, TIMEOUT).await, Ok(MetadataReply::Merged { .. }))
    }
}
