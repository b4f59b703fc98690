//! `export`: a walk over all keys becomes lines of a file.

use std::fs;
use std::io::{BufWriter, IsTerminal as _, Write};
use std::iter::successors;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use coterie_base::files::{AtomicFile, DirectorySync, parent, sync_parent};
use coterie_client::{Error as CallError, FullPage, FullScan, Overload as _};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::format;
use super::sink::{Form, Sink, Summary};
use crate::support::term;
use crate::support::term::ProgressMeter;

/// Walks that fail this often in a row, without a page between, are given up.
const FAILURES_MAX: u32 = 5;
/// The pause after a failure.
const PAUSE: Duration = Duration::from_millis(500);
/// Higher levels take several times as long and save little.
const GZIP_LEVEL: u32 = 3;
/// As many as Linux follows.
const LINKS_MAX: usize = 40;

/// What may take the place of a file that has content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Replace {
    Never,
    /// An export that does not hold half of a transaction.
    IfWhole,
    EvenIfTorn,
}

/// An export that may hold half of a transaction has left the earlier file in place.
#[derive(Debug, thiserror::Error)]
#[error("{why}, so {name} was not replaced; to accept that, use --allow-torn")]
pub struct Discarded {
    why: String,
    name: String,
}

/// Whether the path names a descriptor that the caller has opened.
fn is_descriptor(path: &Path) -> bool {
    ["/dev/stdout", "/dev/stderr", "/dev/fd"].iter().any(|it| path.starts_with(it))
        || path.starts_with("/proc") && parent(path).ends_with("fd")
}

/// Writes to a file, which gets its content only when everything is written. A link stays, and the file
/// that it names is written. A device, a pipe or an open descriptor is appended to.
pub async fn to_file(
    scan: FullScan,
    form: Form,
    name: &Path,
    replace: Replace,
) -> anyhow::Result<Summary> {
    let context = || format!("cannot write {}", name.display());
    let linked = |link: &PathBuf| Some(parent(link).join(fs::read_link(link).ok()?));
    let links: Vec<_> = successors(Some(name.to_owned()), linked).take(LINKS_MAX).collect();
    let path = links.last().map_or(name, PathBuf::as_path);
    if links.iter().any(|link| is_descriptor(link))
        || fs::symlink_metadata(path).is_ok_and(|there| !there.is_file())
    {
        let file = fs::OpenOptions::new().append(true).open(name).with_context(context)?;
        let garbled = file.is_terminal() && format::is_gzip_name(name);
        ensure!(!garbled, "cannot write compressed data to a terminal");
        return write(scan, form, term::Escaping::new(file), name).await;
    }
    // An empty file, as from `mktemp`, has nothing to lose.
    let has_content = || fs::metadata(path).is_ok_and(|there| there.len() > 0);
    let check = || {
        ensure!(
            replace != Replace::Never || !has_content(),
            "{} already exists; choose another name, or use --overwrite to replace it",
            name.display()
        );
        Ok(())
    };
    check()?;
    // Another export to the same file may be under way.
    let partial = path.with_added_extension(format!("partial-{}", std::process::id()));
    let new = AtomicFile::create(partial.clone()).with_context(context)?;
    let summary = write(scan, form, &new.file, name).await?;
    // The file may have appeared while the export ran.
    check()?;
    if let Some(why) = summary.torn.first().filter(|_| replace == Replace::IfWhole && has_content())
    {
        return Err(Discarded { why: why.clone(), name: name.display().to_string() }.into());
    }
    let mut staged = new.sync().with_context(context)?;
    // If the rename fails, the finished export stays under its temporary name.
    staged.keep();
    let renamed = staged.rename(path);
    renamed
        .with_context(|| format!("cannot rename {} to {}", partial.display(), path.display()))?;
    match sync_parent(path, DirectorySync::IfSupported) {
        // A write-only directory cannot be opened.
        Err(error) if error.kind() != std::io::ErrorKind::PermissionDenied => {
            Err(error).with_context(|| format!("cannot sync the directory of {}", path.display()))
        }
        _ => Ok(summary),
    }
}

/// Writes the content of the file `path`, compressed if its name says so. It always reports its progress.
async fn write(
    scan: FullScan,
    form: Form,
    out: impl Write,
    path: &Path,
) -> anyhow::Result<Summary> {
    if !format::is_gzip_name(path) {
        return run(scan, form, &mut BufWriter::with_capacity(1 << 18, out), true).await;
    }
    let mut gzip = GzEncoder::new(out, Compression::new(GZIP_LEVEL));
    let summary = run(scan, form, &mut BufWriter::with_capacity(1 << 18, &mut gzip), true).await?;
    gzip.finish().context("cannot write the records")?;
    Ok(summary)
}

/// Writes every record that the walk shows. With `bar`, it reports its progress on standard error.
///
/// # Errors
/// If the walk fails for good, or writing fails.
pub async fn run(
    mut scan: FullScan,
    form: Form,
    out: &mut impl Write,
    bar: bool,
) -> anyhow::Result<Summary> {
    let mut sink = Sink::new(out, form);
    let mut progress = None;
    let (mut begun, mut failures) = (false, 0);
    loop {
        let page = match scan.next().await {
            Ok(Some(page)) => page,
            Ok(None) => break,
            // A failure before the first page is reported at once, because the address may be wrong.
            Err(error) if begun && failures + 1 < FAILURES_MAX && is_transient(&error) => {
                failures += 1;
                tokio::time::sleep(PAUSE * failures).await;
                continue;
            }
            Err(error) => {
                return Err(error).context("the scan failed, so the export is incomplete");
            }
        };
        (begun, failures) = (true, 0);
        let (written, done, total) = match page {
            FullPage::Keys(page) => {
                let written = page.entries.into_iter().try_for_each(|it| sink.push(it));
                (written, page.partitions_done, page.partitions_total)
            }
            FullPage::Registers(page) => {
                let written = page.entries.into_iter().try_for_each(|it| sink.push_register(it));
                (written, page.partitions_done, page.partitions_total)
            }
        };
        written.context("cannot write the records")?;
        if bar {
            let progress = progress
                .get_or_insert_with(|| ProgressMeter::start("export", Some(total.into()), ""));
            let records = term::count(sink.records(), "record");
            progress.show(done.into(), &format!("partitions, {records}"));
        }
    }
    let mut summary = sink.finish().context("cannot write the records")?;
    if let Some(progress) = progress {
        progress.finish();
    }
    let report = scan.take_group_report();
    // Only registers take part in transactions, so an export that has written none cannot hold half of one.
    if summary.registers > 0 {
        summary.changed_groups = report.changed.len() as u64;
        summary.torn = report.warnings();
    }
    Ok(summary)
}

/// The client's throttle has already waited out an overload.
fn is_transient(error: &CallError) -> bool {
    error.retry_is_safe() && !error.is_overload()
}

#[cfg(test)]
mod tests {
    use coterie_client::{Client, Options, ScanOptions};

    use super::*;
    use crate::data::transfer::format::Format;
    use crate::data::transfer::import;
    use crate::data::transfer::import::Mode;
    use crate::data::transfer::options::InputOptions;
    use crate::data::transfer::read::Reader;
    use crate::data::transfer::record::Record;
    use crate::harness::fake::FakeCluster;

    #[tokio::test]
    async fn the_sorted_export_of_what_was_imported_is_the_sorted_input() {
        let fake = FakeCluster::start(2).await;
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        let options = InputOptions::default();
        for (format, name) in [(Format::Tsv, "a.tsv"), (Format::Ndjson, "-")] {
            fake.clear();
            let mut input = format.header().into_bytes();
            for i in 0..1000u16 {
                let key = format!("key {i}\t\\\n").into_bytes();
                let value = vec![b'\r', 0xff, i.to_be_bytes()[1], b'\n'];
                format.encode(&Record::new(key, value), &mut input);
            }
            let source = std::io::Cursor::new(input.clone());
            let reader = Reader::open(source, Path::new(name), &options).unwrap();
            let imported = import::run(client.clone(), Box::new(reader), Mode::Overwrite, 16, 1);
            assert_eq!(imported.await.unwrap().written, 1000);
            let mut output = Vec::new();
            let scan = everything(&client);
            assert_eq!(run(scan, form(format), &mut output, false).await.unwrap().records, 1000);
            assert_eq!(sorted(&output), sorted(&input));
        }
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn a_file_is_replaced_only_on_request_and_by_a_finished_export() {
        use std::os::unix::fs::symlink;
        let fake = FakeCluster::start(1).await;
        let options = Options { attempts: 1, ..Options::default() };
        let client = Client::connect(fake.addresses(), options.clone()).unwrap();
        client.set("key", "value").await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file.tsv"), dir.path().join("link.tsv"));
        symlink("file.tsv", &link).unwrap();
        let nowhere = Client::connect(["127.0.0.1:1"], options).unwrap();
        let export = async |client: &Client, path: &Path, replace| {
            to_file(everything(client), form(Format::Tsv), path, replace).await
        };
        let exported = Format::Tsv.header() + "key\tvalue\n";
        export(&client, &link, Replace::Never).await.unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), exported);

        for path in [&file, &link] {
            fs::write(&file, "old").unwrap();
            let refusal = export(&client, path, Replace::Never).await.unwrap_err();
            assert!(refusal.to_string().contains("--overwrite"), "{refusal}");
            export(&nowhere, path, Replace::IfWhole).await.unwrap_err();
            assert_eq!(fs::read(&file).unwrap(), b"old");
            export(&client, path, Replace::IfWhole).await.unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), exported);
            assert!(link.is_symlink());
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        }
    }

    fn form(format: Format) -> Form {
        Form { format, allowed_losses: Vec::new() }
    }

    fn everything(client: &Client) -> FullScan {
        FullScan::new(client, ScanOptions::default())
    }

    fn sorted(text: &[u8]) -> Vec<&[u8]> {
        let mut lines: Vec<&[u8]> = text.split(|&byte| byte == b'\n').collect();
        lines.sort_unstable();
        lines
    }
}
