//! B2: every backup restores each bank as it was at one instant during the backup.
//!
//! The receipts of a restored bank name the transfers that it contains. They must give its book
//! exactly, and must be the transfers that had taken effect at some instant.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::judgement::Judgement;
use super::transfers::{Bank, banks, count, total};
use crate::history::backups::{Backup, Backups, Restore, RestoredBank};
use crate::history::transfers::{
    EARLY_PADDING_ITEMS, PADDING_BYTES, PADDING_ITEMS, TOTAL, Transfer,
};
use crate::history::{Fault, History, faults};

pub fn judge(history: &History) -> Option<Judgement> {
    if history.header.backups != Backups::On {
        return None;
    }
    let promise =
        "every backup restores each register group as of one instant, with the right total";
    let mut judgement = Judgement::new("B2", promise);
    let (banks, faults, absent) = (banks(history), faults(history), RestoredBank::default());
    let (mut restored, mut under_fault, mut failures) = (0, 0, Vec::new());
    for backup in &history.transfers.backups {
        let number = backup.number;
        if let Some(error) = &backup.error {
            failures.push(format!("backup {number}: {error}"));
            continue;
        }
        match history.transfers.restores.iter().find(|it| it.backup == number) {
            None => judgement.inconclusive.push(format!("backup {number} was not restored")),
            Some(Restore { error: Some(error), .. }) => {
                judgement.wrong("", format!("backup {number} cannot be restored: {error}"));
            }
            Some(restore) => {
                for (name, bank) in &banks {
                    judgement.judged += 1;
                    for flaw in flaws(bank, backup, restore.banks.get(*name).unwrap_or(&absent)) {
                        judgement.wrong(name, format!("backup {number} {flaw}"));
                    }
                }
                let has_books = restore.banks.values().any(|it| !it.book.is_empty());
                restored += 1;
                under_fault += usize::from(has_books && faults.iter().any(|it| hits(it, backup)));
            }
        }
    }
    let failed = failures.len();
    let summary = format!(
        "{restored} backups were restored into new clusters, {under_fault} of them taken under a \
         fault; {failed} more failed"
    );
    judgement.note = [vec![summary], failures].concat().join("\n");
    judgement.open = failed * banks.len();
    judgement.count([("restored", restored), ("under_fault", under_fault), ("failed", failed)]);
    if under_fault == 0 {
        judgement.inconclusive.push("B2 checked no backup that was taken under a fault".into());
    }
    Some(judgement)
}

/// Whether the fault was confirmed, and in effect during a part of the backup.
fn hits(fault: &Fault<'_>, backup: &Backup) -> bool {
    let Some(held) = fault.held.filter(|it| it.unseen.is_none()) else { return false };
    let during = fault.down().unwrap_or(fault.begin.t_us..held.t_us);
    backup.began_us < during.end && during.start < backup.ended_us
}

/// Each flaw continues a sentence whose subject is the backup.
fn flaws(bank: &Bank<'_>, backup: &Backup, restored: &RestoredBank) -> Vec<String> {
    let RestoredBank { book, receipts, padding_bytes } = restored;
    let mut flaws = Vec::new();
    if !book.is_empty() && total(book) != Some(TOTAL.into()) {
        flaws.push(format!("has balances that do not add up to {TOTAL}: {book:?}"));
    }
    let expected = bank.book_of(receipts);
    if *book != expected {
        flaws.push(format!("has the book {book:?}, but its receipts give {expected:?}"));
    }
    let padded = PADDING_BYTES * if book.is_empty() { EARLY_PADDING_ITEMS } else { PADDING_ITEMS };
    if *padding_bytes != padded && (!book.is_empty() || *padding_bytes != 0) {
        flaws.push(format!("has {padding_bytes} bytes of padding instead of {padded}"));
    }
    flaws.extend(impossible_receipt(bank, backup, restored));
    flaws.extend(missing_transfer(bank, backup, restored));
    flaws.extend(contradicting_query(bank, backup, restored));
    flaws
}

/// Every receipt belongs to a transfer that was sent in time, and that the cluster still has in the end.
fn impossible_receipt(bank: &Bank<'_>, backup: &Backup, restored: &RestoredBank) -> Option<String> {
    let in_time =
        |it: &&&Transfer| it.call.may_have_effect() && it.call.began_us <= backup.ended_us;
    let sent: BTreeSet<&String> =
        bank.transfers.iter().filter(in_time).map(|it| &it.receipt).collect();
    let last = bank.audits.iter().find_map(|it| it.receipts.as_ref());
    restored.receipts.iter().find_map(|(receipt, times)| {
        let why = if !sent.contains(receipt) {
            "which failed, or had not been sent".to_owned()
        } else if last.is_some_and(|it| !it.contains_key(receipt)) {
            "which the cluster lacks in the end".to_owned()
        } else if times != "1" {
            format!("which took effect {times} times")
        } else {
            return None;
        };
        Some(format!("has the transfer `{receipt}`, {why}"))
    })
}

/// The instant is after the start of the backup, and after that of every transfer in it. All
/// transfers that were acknowledged by then must be there.
fn missing_transfer(bank: &Bank<'_>, backup: &Backup, restored: &RestoredBank) -> Option<String> {
    let (present, absent): (Vec<&Transfer>, Vec<&Transfer>) =
        bank.transfers.iter().partition(|it| restored.receipts.contains_key(&it.receipt));
    let first =
        absent.into_iter().filter(|it| it.call.is_ok()).min_by_key(|it| it.call.ended_us)?;
    let before = if first.call.ended_us < backup.began_us {
        "the backup began".to_owned()
    } else {
        let later = present.into_iter().find(|it| first.call.ended_us < it.call.began_us)?;
        format!("`{}` was sent, which it has", later.receipt)
    };
    Some(format!("lacks the transfer `{}`, acknowledged before {before}", first.receipt))
}

/// A bank has one book for each count, and its count never falls.
fn contradicting_query(
    bank: &Bank<'_>,
    backup: &Backup,
    restored: &RestoredBank,
) -> Option<String> {
    let counted = count(&restored.book);
    let audit = bank.audits.iter().find(|it| match count(&it.book).cmp(&counted) {
        Ordering::Less => false,
        Ordering::Equal => it.book != restored.book,
        Ordering::Greater => it.call.ended_us < backup.began_us,
    })?;
    let seconds = audit.call.ended_us as f64 / 1e6;
    Some(format!(
        "has the book {:?}, but a query at {seconds:.3} s showed {:?}",
        restored.book, audit.book
    ))
}
