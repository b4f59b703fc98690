//! Tests of the chaos runner and its scripts. They form one program, because Cargo runs test programs
//! one after another.

mod docs;
#[path = "../../../tests/repository/files.rs"]
#[allow(dead_code, reason = "shared with the repository's tests")]
mod files;
mod image;
mod k3d;
mod program;
mod runs;
