//! Reads the data files of DynamoDB exports one after another.

use std::fs::File;
use std::io;

use super::manifest::{DataFile, Listing};
use super::records::Records;
use super::stores::DynamoDb;
use super::unpack;
use crate::data::transfer::findings::Findings;
use crate::data::transfer::input::Input;
use crate::data::transfer::options::InputOptions;
use crate::data::transfer::precedence::Precedence;
use crate::data::transfer::record::{Parsed, SourcePosition};

pub struct Directory {
    files: std::vec::IntoIter<DataFile>,
    items: DynamoDb,
    /// The name of the open file.
    name: Option<&'static str>,
    in_file: Items,
    in_all: Items,
    /// Whether the files are in the order of their changes.
    is_ordered: bool,
}

/// The items that a manifest counts, until they are compared with those that were read.
#[derive(Default)]
struct Items {
    expected: Option<u64>,
    found: u64,
}

impl Items {
    /// Both numbers, if they differ.
    fn take_mismatch(&mut self) -> Option<(u64, u64)> {
        Some((self.expected.take().filter(|&expected| expected != self.found)?, self.found))
    }
}

impl Directory {
    pub fn open(listing: Listing, options: &InputOptions) -> Self {
        Self {
            files: listing.files.into_iter(),
            items: DynamoDb::open(Input::new(io::empty()), options),
            name: None,
            in_file: Items::default(),
            in_all: Items { expected: listing.items, found: 0 },
            is_ordered: listing.is_ordered,
        }
    }

    fn start(&mut self, file: DataFile) -> io::Result<()> {
        // Every queued record has its place, so the name lives as long as the command does.
        let name = file.path.file_name().unwrap_or_default().to_string_lossy();
        self.name = Some(name.into_owned().leak());
        self.in_file = Items { expected: file.items, found: 0 };
        let input = unpack::text(File::open(&file.path)?, &file.path, &InputOptions::default());
        self.items.continue_with(input.map_err(io::Error::other)?);
        Ok(())
    }
}

impl Records for Directory {
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>> {
        loop {
            if let Some(parsed) = self.items.next(findings)? {
                self.in_file.found += 1;
                self.in_all.found += 1;
                return Ok(Some(parsed));
            }
            if let Some((expected, found)) = self.in_file.take_mismatch() {
                let name = crate::support::term::shown(self.name.unwrap_or_default().as_bytes());
                findings.add_gap(format!(
                    "the manifest counts {expected} items in {name}, but it has {found}; download \
                     it again"
                ));
            }
            let Some(file) = self.files.next() else {
                // An earlier gap, such as a missing file, already explains a wrong total.
                if let Some((expected, found)) = self.in_all.take_mismatch()
                    && findings.gaps().is_empty()
                {
                    findings.add_gap(format!(
                        "the summary counts {expected} items, but the data files have {found}; \
                         download the export again"
                    ));
                }
                return Ok(None);
            };
            self.start(file)?;
        }
    }

    fn place(&self) -> SourcePosition {
        SourcePosition { file: self.name, ..self.items.place() }
    }

    fn precedence(&self) -> Precedence {
        match self.items.precedence() {
            // In files that are in order, the last record of a key is its newest, so no versions need be remembered.
            Precedence::Version(_) if self.is_ordered => Precedence::Last,
            precedence => precedence,
        }
    }

    fn finish(&self, findings: &mut Findings) {
        self.items.finish(findings);
    }
}
