//! Change plans: coordinated changes to several PoPs, such as promoting a region or withdrawing its routes.
//!
//! An operator drafts a plan, approvers sign it, and the tracker cluster distributes it. Every PoP evaluates the same
//! plans in the same order and reaches the same [`DesiredState`], so there is no controller to lose or compromise.

mod audit;
mod draft;
mod error;
mod evaluate;
mod execution;
mod follower;
#[cfg(test)]
mod frozen;
mod plan;
mod settings;
mod signature;
mod state;
mod store;

pub use audit::{AuditError, AuditRecord, Corruption};
pub use draft::{Draft, Operation};
pub use error::PlanError;
pub use evaluate::{Approvals, PlanOutcome, Submission};
pub use execution::Execution;
pub(crate) use follower::FollowerHandle;
pub use plan::{Plan, PopChange, PopState, Routes};
pub use settings::PlanSettings;
pub use signature::{NAMESPACE, SignatureError};
pub use state::{DesiredState, PlanRejection, PlannedEmergency};
pub use store::{SavedState, verify_audit_log};
