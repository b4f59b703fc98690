//! Tests of the chaos runner and its scripts. They form one program, because Cargo runs test programs
//! one after another.

mod image;
mod k3d;
mod program;
mod runs;
