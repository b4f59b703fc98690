//! Finds the data files of a DynamoDB export that was copied from S3.
//!
//! ```text
//! AWSDynamoDB/ID/manifest-files.json     a line for each data file, with its number of items
//! AWSDynamoDB/ID/manifest-summary.json   the number of items in all of them
//! AWSDynamoDB/ID/data/*.json.gz          a full export
//! AWSDynamoDB/data/*.json.gz             all incremental exports
//! ```

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde::Deserialize;

use crate::collections::ColdSort as _;
use crate::transfer::encoding::{BOM, verify_gzip};
use crate::transfer::record::list;
use crate::transfer::warnings::Warnings;

const MANIFEST: &str = "manifest-files.json";
const SUMMARY: &str = "manifest-summary.json";
pub const ION: &str =
    "the export is in Amazon Ion; export the table again with --export-format DYNAMODB_JSON";

pub struct DataFile {
    pub path: PathBuf,
    /// According to the manifest.
    pub items: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    item_count: Option<u64>,
    data_file_s3_key: PathBuf,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    item_count: Option<u64>,
}

/// The data files, in the order of their names. All exist, and their checksums are right.
///
/// # Errors
/// If the directory does not hold exactly one complete export.
pub fn data_files(directory: &Path, warnings: &mut Warnings) -> anyhow::Result<Vec<DataFile>> {
    let mut files = match find_export(directory)? {
        Some(export) => listed(&export)?,
        None => unlisted(directory, warnings)?,
    };
    files.cold_sort_by(|a, b| a.path.cmp(&b.path));
    for DataFile { path, .. } in &files {
        ensure!(!path.to_string_lossy().ends_with(".ion.gz"), ION);
        let checked = File::open(path).and_then(|mut file| verify_gzip(&mut file));
        checked.with_context(|| format!("cannot read {}; nothing was imported", path.display()))?;
    }
    Ok(files)
}

/// The directory with the manifest: this one, the one above `data`, or the only one below.
fn find_export(directory: &Path) -> anyhow::Result<Option<PathBuf>> {
    let has_manifest = |path: &PathBuf| path.join(MANIFEST).is_file();
    let above = directory.ends_with("data").then(|| directory.join(".."));
    if let Some(export) = [directory.to_owned()].into_iter().chain(above).find(has_manifest) {
        return Ok(Some(export));
    }
    let mut exports = entries(directory)?;
    exports.extend(entries(&directory.join("AWSDynamoDB"))?);
    exports.retain(has_manifest);
    ensure!(
        exports.len() <= 1,
        "{} holds several DynamoDB exports ({}); import their directories one by one, the oldest \
         first",
        directory.display(),
        list(exports.iter().filter_map(|it| Some(it.file_name()?.as_encoded_bytes())))
    );
    Ok(exports.pop())
}

fn listed(export: &Path) -> anyhow::Result<Vec<DataFile>> {
    let manifest = export.join(MANIFEST);
    let context = || format!("cannot read {}", manifest.display());
    let text = fs::read(&manifest).with_context(context)?;
    let text = text.strip_prefix(BOM).unwrap_or(&text);
    let mut files = Vec::new();
    for entry in serde_json::Deserializer::from_slice(text).into_iter::<Entry>() {
        let entry = entry.with_context(context)?;
        // Only the name is used, because the S3 prefix is not part of the copy.
        let name = entry.data_file_s3_key.file_name().unwrap_or_default();
        let places = ["data", "../data", "."].map(|place| export.join(place).join(name));
        // The user may have unpacked it.
        let mut paths = places.into_iter().flat_map(|path| [path.clone(), path.with_extension("")]);
        let Some(path) = paths.find(|path| path.is_file()) else {
            bail!(
                "the export is incomplete: {} lists {}, which is missing; nothing was imported",
                manifest.display(),
                entry.data_file_s3_key.display()
            );
        };
        files.push(DataFile { path, items: entry.item_count });
    }
    check_all_are_listed(export, &files)?;
    Ok(files)
}

/// The number of items in these files, if the manifest counts those of each.
pub fn total_items(files: &[DataFile]) -> Option<u64> {
    files.iter().try_fold(0, |sum: u64, file| sum.checked_add(file.items?))
}

/// A manifest that was cut at the end of a line is still valid JSON.
fn check_all_are_listed(export: &Path, files: &[DataFile]) -> anyhow::Result<()> {
    const ADVICE: &str = "download the manifests again; nothing was imported";
    if let (Some(expected), Some(listed)) = (summarized_items(export)?, total_items(files)) {
        ensure!(
            listed == expected,
            "{SUMMARY} counts {expected} items, but {MANIFEST} counts {listed}; {ADVICE}"
        );
        return Ok(());
    }
    let mut others = entries(&export.join("data"))?;
    others.retain(|path| is_data(path) && files.iter().all(|file| file.path != *path));
    if let Some(other) = others.iter().min() {
        bail!("{MANIFEST} does not list {}; {ADVICE}", other.display());
    }
    Ok(())
}

fn summarized_items(export: &Path) -> anyhow::Result<Option<u64>> {
    let path = export.join(SUMMARY);
    if !path.is_file() {
        return Ok(None);
    }
    let context = || format!("cannot read {}", path.display());
    let text = fs::read(&path).with_context(context)?;
    let summary = serde_json::from_slice::<Summary>(text.strip_prefix(BOM).unwrap_or(&text));
    Ok(summary.with_context(context)?.item_count)
}

fn is_data(path: &Path) -> bool {
    [".json.gz", ".ion.gz"].iter().any(|ending| path.to_string_lossy().ends_with(ending))
}

fn unlisted(directory: &Path, warnings: &mut Warnings) -> anyhow::Result<Vec<DataFile>> {
    let mut paths = entries(directory)?;
    paths.extend(entries(&directory.join("data"))?);
    paths.retain(|path| is_data(path));
    ensure!(
        !paths.is_empty(),
        "{} is a directory without a DynamoDB export; to load a backup, use `coterie restore`",
        directory.display()
    );
    warnings.add(format!(
        "found no {MANIFEST}, so data files may be missing, and incremental exports may be applied \
         out of order; import the directory that has the manifest"
    ));
    Ok(paths.into_iter().map(|path| DataFile { path, items: None }).collect())
}

/// Empty if there is no such directory.
fn entries(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let paths = fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    paths.with_context(|| format!("cannot read {}", directory.display()))
}
