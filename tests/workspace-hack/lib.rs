//! This crate has no code. Cargo compiles a dependency once per set of features, and the manifest makes the set of
//! `cargo demo` equal to that of the tests.
//!
//! One of those features is tokio's `test-util`, which puts a lock in its clock. Plain builds therefore leave this
//! crate out.
