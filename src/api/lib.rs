//! Types and client for the Tidings admin API.
