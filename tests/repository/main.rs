//! Checks of the repository's own files: the manual, the layers and the stages of CI.

mod docs;
mod files;
mod layers;
mod losses;
mod modules;
mod packages;
mod stages;
