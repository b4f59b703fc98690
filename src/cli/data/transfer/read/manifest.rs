//! Finds the data files of DynamoDB exports that were copied from S3.
//!
//! ```text
//! AWSDynamoDB/ID/_started                written first
//! AWSDynamoDB/ID/manifest-files.json     a line for each data file, with its number of items
//! AWSDynamoDB/ID/manifest-summary.json   the table, the period, and the number of items in all files
//! AWSDynamoDB/ID/data/*.json.gz          a full export
//! AWSDynamoDB/data/*.json.gz             all incremental exports
//! ```

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use coterie_base::{ColdSort as _, InsertAll as _};
use serde::Deserialize;

use super::periods::{self, Period};
use crate::data::transfer::encoding::BOM;
use crate::data::transfer::findings::Findings;
use crate::data::transfer::record::list;

const MANIFEST: &str = "manifest-files.json";
const SUMMARY: &str = "manifest-summary.json";
const STARTED: &str = "_started";
pub const ION: &str =
    "the export is in Amazon Ion; export the table again with --export-format DYNAMODB_JSON";

/// The data files in the order in which they apply, and their items according to the manifests.
pub struct Listing {
    pub files: Vec<DataFile>,
    pub items: Option<u64>,
    /// Whether the manifests give that order.
    pub is_ordered: bool,
}

pub struct DataFile {
    pub path: PathBuf,
    /// According to the manifest.
    pub items: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestEntry {
    item_count: Option<u64>,
    data_file_s3_key: PathBuf,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    item_count: Option<u64>,
    table_arn: Option<String>,
    /// Of a full export.
    export_time: Option<String>,
    export_from_time: Option<String>,
    export_to_time: Option<String>,
}

/// Lists the files that exist. Whatever is missing becomes a gap.
///
/// # Errors
/// If a manifest is damaged, or the directory holds no export, or exports that do not belong together.
pub fn find(directory: &Path, findings: &mut Findings) -> anyhow::Result<Listing> {
    let exports = find_exports(directory, findings)?;
    let mut listing = Listing { files: Vec::new(), items: Some(0), is_ordered: true };
    for export in exports {
        let has_manifest = export.join(MANIFEST).is_file();
        let counted = summary(&export)?.item_count;
        let mut files = if has_manifest {
            listed(&export, counted, findings)?
        } else {
            unlisted(&export, counted, findings)?
        };
        files.cold_sort_by(|a, b| a.path.cmp(&b.path));
        let items = counted.or(total_items(files.iter().map(|file| file.items)));
        listing.items = listing.items.zip(items).and_then(|(sum, more)| sum.checked_add(more));
        listing.is_ordered &= has_manifest;
        listing.files.append(&mut files);
    }
    for DataFile { path, .. } in &listing.files {
        ensure!(!path.to_string_lossy().ends_with(".ion.gz"), ION);
    }
    Ok(listing)
}

/// The directories of the exports to import. That is `directory` itself if it has a manifest, or its parent if it is an
/// export's `data`. Otherwise it is the exports below it in the order of their periods, or, without any, `directory` as
/// an export that lacks its manifests.
fn find_exports(directory: &Path, findings: &mut Findings) -> anyhow::Result<Vec<PathBuf>> {
    let has_manifest =
        |path: &PathBuf| [MANIFEST, SUMMARY].iter().any(|it| path.join(it).is_file());
    let above = directory.ends_with("data").then(|| directory.join(".."));
    if let Some(export) = [directory.to_owned()].into_iter().chain(above).find(has_manifest) {
        return Ok(vec![export]);
    }
    let mut below = entries(directory)?;
    below.extend(entries(&directory.join("AWSDynamoDB"))?);
    below.cold_sort();
    let mut exports = Vec::new();
    for export in below {
        let is_begun = export.join(STARTED).exists() || export.join("data").is_dir();
        if has_manifest(&export) {
            exports.push(export);
        } else if is_begun && !export.ends_with("AWSDynamoDB") {
            findings.add_gap(format!("{} has no {MANIFEST}; download it again", export.display()));
        }
    }
    let Some(first) = exports.first() else { return Ok(vec![directory.to_owned()]) };
    if let Some(path) = stray_shared_file(first)? {
        findings.add_gap(format!(
            "no {MANIFEST} lists {}; download the directory of its export",
            path.display()
        ));
    }
    if exports.len() == 1 { Ok(exports) } else { in_order(directory, exports, findings) }
}

fn in_order(
    directory: &Path,
    exports: Vec<PathBuf>,
    findings: &mut Findings,
) -> anyhow::Result<Vec<PathBuf>> {
    let (mut tables, mut periods) = (Vec::new(), Vec::new());
    for export in &exports {
        let Summary { table_arn, export_time, export_from_time, export_to_time, .. } =
            summary(export)?;
        tables.push(table_arn);
        let end = export_to_time.or(export_time);
        periods.extend(Period::parse(export.clone(), export_from_time.as_deref(), end.as_deref()));
    }
    ensure!(
        tables.iter().all(|table| *table == tables[0])
            && periods.len() == exports.len()
            && periods.iter().filter(|period| period.is_full()).count() <= 1,
        "{} holds several DynamoDB exports ({}), and their summaries do not show one table with at \
         most one full export; import their directories one by one, the oldest first",
        directory.display(),
        list(exports.iter().filter_map(|it| Some(it.file_name()?.as_encoded_bytes())))
    );
    Ok(periods::in_order(periods, findings))
}

/// The files of an export with a manifest. Its summary has `counted` items.
fn listed(
    export: &Path,
    counted: Option<u64>,
    findings: &mut Findings,
) -> anyhow::Result<Vec<DataFile>> {
    let manifest = read_manifest(export)?;
    // A manifest that was cut at the end of a line is still valid JSON.
    let cut = match (counted, total_items(manifest.iter().map(|entry| entry.item_count))) {
        (Some(counted), Some(listed)) => (counted != listed)
            .then(|| format!("{SUMMARY} counts {counted} items, but {MANIFEST} counts {listed}")),
        (Some(_), None) => None,
        (None, _) => stray_file(export)?.map(|path| {
            format!(
                "{MANIFEST} does not list {}, and no {SUMMARY} counts the items",
                path.display()
            )
        }),
    };
    if let Some(why) = cut {
        findings.add_gap(format!("{why}; download the manifests again"));
    }
    let (mut files, mut missing) = (Vec::new(), Vec::new());
    for ManifestEntry { item_count, data_file_s3_key } in manifest {
        // Only the name is used, because the S3 prefix is not part of the copy.
        let name = data_file_s3_key.file_name().unwrap_or_default();
        let places = ["data", "../data", "."].map(|place| export.join(place).join(name));
        // The user may have unpacked it.
        let mut paths = places.into_iter().flat_map(|path| [path.clone(), path.with_extension("")]);
        match paths.find(|path| path.is_file()) {
            Some(path) => files.push(DataFile { path, items: item_count }),
            None => missing.push(name.to_owned()),
        }
    }
    if !missing.is_empty() {
        let names = list(missing.iter().map(|name| name.as_encoded_bytes()));
        let manifest = export.join(MANIFEST);
        findings.add_gap(format!("{} lists files that are missing: {names}", manifest.display()));
    }
    Ok(files)
}

/// A data file beside those of this export that no manifest lists.
fn stray_file(export: &Path) -> anyhow::Result<Option<PathBuf>> {
    let data = export.join("data");
    if data.is_dir() { unowned(&data, &[export.to_owned()]) } else { stray_shared_file(export) }
}

/// A file of the incremental exports beside this export that none of their manifests lists.
fn stray_shared_file(export: &Path) -> anyhow::Result<Option<PathBuf>> {
    let mut owners = entries(&export.join(".."))?;
    owners.retain(|it| it.join(MANIFEST).is_file());
    unowned(&export.join("../data"), &owners)
}

fn unowned(data: &Path, owners: &[PathBuf]) -> anyhow::Result<Option<PathBuf>> {
    let mut listed = Vec::new();
    for owner in owners {
        listed.append(&mut read_manifest(owner)?);
    }
    let names: BTreeSet<_> = listed.iter().map(|it| it.data_file_s3_key.file_name()).insert_all();
    let is_stray = |path: &PathBuf| is_data(path) && !names.contains(&path.file_name());
    Ok(entries(data)?.into_iter().filter(is_stray).min())
}

/// The files of an export without a manifest. Only the summary's count can show that they are all there.
fn unlisted(
    export: &Path,
    counted: Option<u64>,
    findings: &mut Findings,
) -> anyhow::Result<Vec<DataFile>> {
    let mut paths = entries(export)?;
    paths.extend(entries(&export.join("data"))?);
    paths.retain(|path| is_data(path));
    let is_export =
        !findings.gaps().is_empty() || [SUMMARY, STARTED].iter().any(|it| export.join(it).exists());
    ensure!(
        is_export || !paths.is_empty(),
        "{} is a directory without a DynamoDB export; to load a backup, use `coterie restore`",
        export.display()
    );
    // If the summary counts the items, the reader of the data files compares that count with what it finds.
    if counted.is_none_or(|items| items > 0 && paths.is_empty()) && findings.gaps().is_empty() {
        findings.add_gap(format!(
            "found no {MANIFEST} in {}, so data files may be missing; import the directory that \
             has the manifests",
            export.display()
        ));
    }
    Ok(paths.into_iter().map(|path| DataFile { path, items: None }).collect())
}

fn read_manifest(export: &Path) -> anyhow::Result<Vec<ManifestEntry>> {
    let path = export.join(MANIFEST);
    let context = || format!("cannot read {}", path.display());
    let text = fs::read(&path).with_context(context)?;
    let text = text.trim_prefix(BOM);
    let entries = serde_json::Deserializer::from_slice(text).into_iter();
    entries.collect::<Result<_, _>>().with_context(context)
}

/// Without the file, it states nothing.
fn summary(export: &Path) -> anyhow::Result<Summary> {
    let path = export.join(SUMMARY);
    if !path.is_file() {
        return Ok(Summary::default());
    }
    let context = || format!("cannot read {}", path.display());
    let text = fs::read(&path).with_context(context)?;
    serde_json::from_slice(text.trim_prefix(BOM)).with_context(context)
}

/// The sum, if every count is known.
fn total_items(mut counts: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    counts.try_fold(0, |sum: u64, count| sum.checked_add(count?))
}

fn is_data(path: &Path) -> bool {
    [".json.gz", ".ion.gz"].iter().any(|ending| path.to_string_lossy().ends_with(ending))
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
