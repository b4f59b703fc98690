//! Reads the data files of a DynamoDB export one after another.

use std::fs::File;
use std::io;

use super::manifest::DataFile;
use super::records::Records;
use super::stores::DynamoDb;
use crate::transfer::encoding;
use crate::transfer::input::Input;
use crate::transfer::options::InputOptions;
use crate::transfer::record::{LineError, Parsed, Place};
use crate::transfer::warnings::Warnings;

pub struct Directory {
    files: std::vec::IntoIter<DataFile>,
    items: DynamoDb,
    /// The name of the open file.
    name: Option<&'static str>,
    /// Its items according to the manifest, and those that were read.
    expected: Option<u64>,
    found: u64,
}

impl Directory {
    pub fn open(files: Vec<DataFile>, options: &InputOptions) -> Self {
        let items = DynamoDb::open(Input::new(io::empty()), options);
        Self { files: files.into_iter(), items, name: None, expected: None, found: 0 }
    }

    fn start(&mut self, file: DataFile, warnings: &mut Warnings) -> io::Result<()> {
        // Every queued record has its place, so the name lives as long as the command does.
        let name = file.path.file_name().unwrap_or_default().to_string_lossy();
        self.name = Some(name.into_owned().leak());
        self.expected = file.items;
        self.found = 0;
        let input = encoding::decode(Input::new(File::open(&file.path)?), None, warnings);
        self.items.continue_with(input.map_err(io::Error::other)?);
        Ok(())
    }
}

impl Records for Directory {
    fn next(&mut self, warnings: &mut Warnings) -> io::Result<Option<Parsed>> {
        loop {
            if let Some(parsed) = self.items.next(warnings)? {
                self.found += 1;
                return Ok(Some(parsed));
            }
            if let Some(expected) = self.expected.take().filter(|&items| items != self.found) {
                return Ok(Some(Err(LineError(format!(
                    "the manifest counts {expected} items in this file, but it has {}; download \
                     it again",
                    self.found
                )))));
            }
            let Some(file) = self.files.next() else { return Ok(None) };
            self.start(file, warnings)?;
        }
    }

    fn place(&self) -> Place {
        Place { file: self.name, ..self.items.place() }
    }

    fn finish(&self, warnings: &mut Warnings) {
        self.items.finish(warnings);
    }
}
