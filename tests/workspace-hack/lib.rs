//! This crate has no code. Cargo compiles a dependency once per set of features, and the manifest makes the set of
//! `cargo demo` equal to that of the tests. See `docs/design/build.md`.
