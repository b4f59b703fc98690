//! The text that `coterie import` prints at its end.

use crate::data::transfer::dry_run::Report;
use crate::data::transfer::import::Summary;
use crate::data::transfer::sink::including;
use crate::data::transfer::skipped::Skipped;
use crate::support::term;

/// The differences that `--verify` prints. Its JSON has more.
const DIFFERENCES_SHOWN_MAX: usize = 100;

pub fn print_import(summary: &Summary) -> anyhow::Result<()> {
    let (done, seconds) =
        (summary.verification.as_ref().map_or(summary.written, |it| it.compared), summary.seconds);
    let records = term::count(done, "record");
    if let Some(verification) = &summary.verification {
        let shown = &summary.differences[..summary.differences.len().min(DIFFERENCES_SHOWN_MAX)];
        shown.iter().try_for_each(term::line)?;
        let more = verification.different - shown.len() as u64;
        if more > 0 {
            term::line(format_args!("and {} more", term::grouped(more)))?;
        }
        let differences = term::count(verification.different, "difference");
        term::line(format_args!(
            "compared {records} with the cluster in {seconds:.1} s: {differences}"
        ))?;
    } else {
        term::line(format_args!(
            "imported {records} ({} bytes) in {seconds:.1} s, {:.0}/s{}",
            term::grouped(summary.bytes),
            done as f64 / seconds.max(1e-3),
            including(summary.registers),
        ))?;
    }
    print_notes(summary.expired, summary.deleted);
    summary.skipped.iter().for_each(Skipped::print);
    print_remarks([&summary.notes, &summary.warnings, &summary.errors], summary.stopped.as_deref());
    print_failures(summary.failed, &summary.failures);
    Ok(())
}

pub fn print_refusal(summary: &Summary) {
    print_failures(summary.failed, &summary.failures);
    print_remarks([&[], &[], &summary.errors], summary.stopped.as_deref());
}

pub fn print_dry_run(report: &Report) -> anyhow::Result<()> {
    report.print()?;
    if report.shows_escapes() {
        term::note(
            r"the records are shown with escapes: \\ is one backslash, and \n is a line feed",
        );
    }
    print_notes(report.expired, report.deleted);
    print_remarks([&report.notes, &report.warnings, &report.errors], report.stopped.as_deref());
    print_failures(report.failed, &report.failures);
    Ok(())
}

fn print_notes(expired: u64, deleted: u64) {
    if expired > 0 {
        let records = term::count(expired, "record");
        term::note(format_args!("skipped {records} that had already expired"));
    }
    if deleted > 0 {
        term::note(format_args!("the records include {}", term::count(deleted, "deletion")));
    }
}

fn print_remarks(remarks: [&[String]; 3], stopped: Option<&str>) {
    for (kind, sentences) in ["note", "warning", "error"].into_iter().zip(remarks) {
        for sentence in sentences {
            term::note(format_args!("{kind}: {sentence}"));
        }
    }
    if let Some(stopped) = stopped {
        term::note(stopped);
    }
}

fn print_failures(failed: u64, first: &[String]) {
    if failed == 0 {
        return;
    }
    term::note(format_args!("{} failed:", term::count(failed, "record")));
    for failure in first {
        term::note(format_args!("  {failure}"));
    }
    let more = failed - first.len() as u64;
    if more > 0 {
        term::note(format_args!("  and {} more", term::grouped(more)));
    }
}
