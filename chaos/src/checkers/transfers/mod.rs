//! T1 and T2: the queries and the final state of each bank, against its transfers.
//!
//! A transfer with an unknown outcome took effect if its receipt exists. The receipts therefore
//! determine every final balance exactly.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::judgement::Judgement;
use crate::history::History;
use crate::history::carts::Outcome;
use crate::history::transfers::{ACCOUNTS, Audit, COUNT, TOTAL, Transfer};

/// The calls for one group. The audits have succeeded.
#[derive(Default)]
pub struct Bank<'a> {
    pub transfers: Vec<&'a Transfer>,
    pub audits: Vec<&'a Audit>,
}

impl Bank<'_> {
    /// The sum of the transfers that have one of these receipts.
    pub fn book_of(&self, receipts: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let mut sums = BTreeMap::<&str, i64>::new();
        for transfer in self.transfers.iter().filter(|it| receipts.contains_key(&it.receipt)) {
            *sums.entry(COUNT).or_default() += 1;
            for (account, amount) in &transfer.amounts {
                *sums.entry(account).or_default() += amount;
            }
        }
        sums.into_iter().map(|(item, sum)| (item.to_owned(), sum.to_string())).collect()
    }
}

pub fn judge(history: &History) -> Vec<Judgement> {
    if !history.header.transfers {
        return Vec::new();
    }
    let promise = "every query of a register group is up to date, and shows the right total";
    let mut totals = Judgement::new("T1", promise);
    let promise = "acknowledged transfers took effect once, failed ones never, and none in part";
    let mut effects = Judgement::new("T2", promise);
    for (name, bank) in banks(history) {
        for audit in &bank.audits {
            check_total(name, audit, &mut totals);
        }
        check_counts(name, &bank, &mut totals);
        match bank.audits.iter().find_map(|it| Some((&it.book, it.receipts.as_ref()?))) {
            Some((book, receipts)) => {
                check_receipts(name, &bank, receipts, &mut effects);
                check_balances(name, &bank, book, receipts, &mut effects);
            }
            None if bank.transfers.iter().any(|it| it.call.is_ok()) => {
                effects.lost(name, "transfers were acknowledged, but no final query succeeded");
            }
            None => {}
        }
    }
    summarize(history, &mut totals, &mut effects);
    vec![totals, effects]
}

pub fn banks(history: &History) -> BTreeMap<&str, Bank<'_>> {
    let mut banks = BTreeMap::<&str, Bank>::new();
    for transfer in &history.transfers.transfers {
        banks.entry(&transfer.call.cart).or_default().transfers.push(transfer);
    }
    for audit in history.transfers.audits.iter().filter(|it| it.call.is_ok()) {
        banks.entry(&audit.call.cart).or_default().audits.push(audit);
    }
    banks
}

/// A book is empty or complete. [`check_counts`] decides whether it may be empty.
fn check_total(name: &str, audit: &Audit, to: &mut Judgement) {
    if audit.book.is_empty() {
        return;
    }
    to.judged += 1;
    let total = total(&audit.book);
    if total.is_none() || count(&audit.book) == 0 || audit.book.len() != ACCOUNTS.len() + 1 {
        to.wrong(name, format!("{} shows an invalid book: {:?}", described(audit), audit.book));
    } else if total != Some(TOTAL.into()) {
        let query = described(audit);
        to.wrong(name, format!("{query} does not add up to {TOTAL}: {:?}", audit.book));
    }
}

/// A query counts every transfer that was acknowledged, or that another query had counted, before it
/// began. It counts none that had not been sent when it ended.
fn check_counts(name: &str, bank: &Bank<'_>, to: &mut Judgement) {
    let calls = bank.transfers.iter().map(|it| &it.call);
    let acknowledged = sorted(calls.clone().filter(|it| it.is_ok()).map(|it| it.ended_us));
    let sent = sorted(calls.filter(|it| it.may_have_effect()).map(|it| it.began_us));
    let mut audits = bank.audits.clone();
    audits.sort_by_key(|it| it.call.ended_us);
    // The highest count of the first `n` audits is at index `n`.
    let mut highest = vec![0];
    for (at, audit) in audits.iter().enumerate() {
        let began_us = audit.call.began_us;
        let seen = highest[audits[..at].partition_point(|it| it.call.ended_us < began_us)];
        let least = acknowledged.partition_point(|&ended_us| ended_us < began_us).max(seen);
        let most = sent.partition_point(|&sent_us| sent_us <= audit.call.ended_us);
        let count = count(&audit.book);
        if count < least {
            let query = described(audit);
            to.wrong(name, format!("{query} counts {count} transfers, but {least} preceded it"));
        } else if count > most {
            let query = described(audit);
            to.wrong(name, format!("{query} counts {count} transfers, but {most} were possible"));
        }
        highest.push(highest[at].max(count));
    }
}

fn check_receipts(
    name: &str,
    bank: &Bank<'_>,
    receipts: &BTreeMap<String, String>,
    to: &mut Judgement,
) {
    let mut unclaimed = receipts.clone();
    for Transfer { call, receipt, .. } in &bank.transfers {
        to.judged += 1;
        match unclaimed.remove(receipt) {
            None if call.is_ok() => {
                to.lost(name, format!("the acknowledged transfer `{receipt}` is gone"));
            }
            Some(_) if !call.may_have_effect() => {
                to.wrong(name, format!("the transfer `{receipt}` failed, but took effect"));
            }
            Some(times) if times != "1" => {
                to.wrong(name, format!("the transfer `{receipt}` took effect {times} times"));
            }
            Some(_) | None => {}
        }
    }
    for receipt in unclaimed.keys() {
        to.wrong(name, format!("no client sent the transfer `{receipt}`"));
    }
}

/// The final book is the sum of the transfers that have a receipt.
fn check_balances(
    name: &str,
    bank: &Bank<'_>,
    book: &BTreeMap<String, String>,
    receipts: &BTreeMap<String, String>,
    to: &mut Judgement,
) {
    let expected = bank.book_of(receipts);
    if *book != expected {
        to.wrong(name, format!("the book ends as {book:?}, but its receipts give {expected:?}"));
    }
}

fn summarize(history: &History, totals: &mut Judgement, effects: &mut Judgement) {
    let audits = &history.transfers.audits;
    let failed = audits.iter().filter(|it| !it.call.is_ok()).count();
    totals.note = format!("{failed} queries failed");
    totals.count([("failed", failed)]);
    if !audits.iter().any(|it| it.call.is_ok() && it.receipts.is_none() && !it.book.is_empty()) {
        totals.inconclusive.push("T1 checked no query of a register group under load".into());
    }

    let transfers = &history.transfers.transfers;
    let moved = transfers.iter().filter(|it| it.call.is_ok() && !it.opens()).count();
    let conflicts = transfers.iter().filter(|it| it.conflict).count();
    let unknown = transfers.iter().filter(|it| it.call.outcome == Outcome::Unknown).count();
    effects.note = format!(
        "{moved} transfers were acknowledged, {conflicts} failed a condition, and {unknown} had an \
         unknown outcome"
    );
    effects.count([("acknowledged", moved), ("conflicts", conflicts), ("unknown", unknown)]);
    if moved == 0 {
        effects.inconclusive.push("T2 checked no acknowledged transfer".into());
    }
}

/// Zero if the count is missing or invalid.
pub fn count(book: &BTreeMap<String, String>) -> usize {
    book.get(COUNT).and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// `None` if a balance is missing or invalid.
pub fn total(book: &BTreeMap<String, String>) -> Option<i128> {
    let balance = |account: &&str| book.get(*account)?.parse::<i64>().ok().map(i128::from);
    ACCOUNTS.iter().map(balance).sum()
}

fn sorted(times: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut times: Vec<u64> = times.collect();
    times.sort_unstable();
    times
}

fn described(audit: &Audit) -> String {
    let seconds = audit.call.ended_us as f64 / 1e6;
    format!("the query through {} at {seconds:.3} s", audit.call.node)
}
