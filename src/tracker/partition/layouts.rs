//! An owner has one store for each [`Layout`]. This module maps between the layouts, their types and their stores.

use tidings_swarm::{AddressFamily, Record, Store, UserV4, UserV6, V4, V6};

use super::Partitions;
use super::replication::{Changes, RecordChange};

/// Evaluates an expression with `$family` as the [`StoredFamily`] of a run-time `Layout`.
macro_rules! with_layout {
    ($layout:expr, $family:ident => $body:expr) => {
        with_layout!(@each [V4 V6 UserV4 UserV6] $layout, $family => $body)
    };
    (@each [$($name:ident)*] $layout:expr, $family:ident => $body:expr) => {
        match $layout {
            $(tidings_swarm::Layout::$name => {
                type $family = tidings_swarm::$name;
                $body
            })*
        }
    };
}

/// Evaluates an expression for each store of a reference to [`Partitions`]. Yields an array in the order of `Layout::ALL`.
macro_rules! map_stores {
    ($partitions:expr, |$store:ident| $body:expr) => {
        map_stores!(@each [v4 v6 user_v4 user_v6] $partitions, $store, $body)
    };
    (@each [$($field:ident)*] $partitions:expr, $store:ident, $body:expr) => {{
        let $crate::partition::Partitions { $($field,)* .. } = $partitions;
        [$({
            let $store = $field;
            $body
        }),*]
    }};
}

pub(crate) use {map_stores, with_layout};

/// A record of any layout.
#[derive(Clone, Copy, Debug)]
pub enum AnyRecord {
    V4(Record<V4>),
    V6(Record<V6>),
    UserV4(Record<UserV4>),
    UserV6(Record<UserV6>),
}

/// Maps an address family to its store in [`Partitions`], and to its pending changes.
pub trait StoredFamily: AddressFamily {
    fn store(partitions: &Partitions) -> &Store<Self>;
    fn store_mut(partitions: &mut Partitions) -> &mut Store<Self>;
    fn changes(changes: &mut Changes) -> &mut Vec<RecordChange<Self>>;
    fn any(record: Record<Self>) -> AnyRecord;
}

macro_rules! stored_families {
    ($($family:ident => $field:ident),*) => {$(
        impl StoredFamily for $family {
            fn store(partitions: &Partitions) -> &Store<Self> {
                &partitions.$field
            }

            fn store_mut(partitions: &mut Partitions) -> &mut Store<Self> {
                &mut partitions.$field
            }

            fn changes(changes: &mut Changes) -> &mut Vec<RecordChange<Self>> {
                &mut changes.$field
            }

            fn any(record: Record<Self>) -> AnyRecord {
                AnyRecord::$family(record)
            }
        }
    )*};
}

stored_families!(V4 => v4, V6 => v6, UserV4 => user_v4, UserV6 => user_v6);
