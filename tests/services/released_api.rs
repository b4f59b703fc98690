//! Programs written against the public Rust items of release 22ef933 still compile.
//!
//! There is nothing to run: the test fails when this module does not compile. The included files
//! name every public path of that release, call its functions with their argument and return types,
//! and take its structs and enums apart. See `tests/fixtures/README.md`.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated, never called")]

include!("../fixtures/22ef933/api/client.rs");
include!("../fixtures/22ef933/api/protocol.rs");
include!("../fixtures/22ef933/api/server.rs");
