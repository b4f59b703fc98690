//! Checks of the repository's own files: the manual, the layers and the public API.

mod docs;
mod layers;
mod losses;
mod modules;
mod public_api;
