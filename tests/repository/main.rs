//! Checks of the repository's own files: the manual, the structure of the source and the stages of CI.

mod docs;
mod files;
mod losses;
mod stages;
mod structure;
