//! The text that `coterie import` prints at its end.

use crate::cli::exit::{Coded, Exit};
use crate::term;
use crate::transfer::dry_run::Report;
use crate::transfer::import::Summary;
use crate::transfer::repeats::Replaced;
use crate::transfer::sink::including;
use crate::transfer::skipped::Skipped;

pub fn print_import(summary: &Summary) -> anyhow::Result<()> {
    let rate = summary.written as f64 / summary.seconds.max(1e-3);
    term::line(format_args!(
        "imported {} ({} bytes) in {:.1} s, {rate:.0}/s{}",
        term::count(summary.written, "record"),
        term::grouped(summary.bytes),
        summary.seconds,
        including(summary.registers),
    ))?;
    print_notes(summary.expired, summary.deleted, summary.replaced);
    summary.skipped.iter().for_each(Skipped::print);
    print_warnings(&summary.warnings, summary.stopped.as_deref());
    print_failures(summary.failed, &summary.failures);
    // An empty Redis is no mistake. Only that source has `skipped`.
    let counts = [summary.written, summary.failed, summary.expired];
    if counts == [0; 3] && summary.skipped.is_none() && summary.stopped.is_none() {
        return Err(no_records());
    }
    Ok(())
}

pub fn print_dry_run(report: &Report) -> anyhow::Result<()> {
    report.print()?;
    if report.shows_escapes() {
        term::note(
            r"the records are shown with escapes: \\ is one backslash, and \n is a line feed",
        );
    }
    print_notes(report.expired, report.deleted, report.replaced);
    print_warnings(&report.warnings, report.stopped.as_deref());
    print_failures(report.failed, &report.failures);
    if [report.records, report.failed, report.expired] == [0; 3] && report.stopped.is_none() {
        return Err(no_records());
    }
    Ok(())
}

fn print_notes(expired: u64, deleted: u64, replaced: Replaced) {
    if expired > 0 {
        let records = term::count(expired, "record");
        term::note(format_args!("skipped {records} that had already expired"));
    }
    if deleted > 0 {
        term::note(format_args!("the records include {}", term::count(deleted, "deletion")));
    }
    if replaced.is_estimate && replaced.records == 0 {
        term::note("found no repeated key, but an input of this size is only sampled for them");
    }
}

fn print_warnings(warnings: &[String], stopped: Option<&str>) {
    for warning in warnings {
        term::note(format_args!("warning: {warning}"));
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

fn no_records() -> anyhow::Error {
    Coded::error(Exit::Error, "the input contains no records")
}
