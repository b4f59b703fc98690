use super::*;
use crate::history::carts::Call;
use crate::history::transfers::OPENING_BALANCE;

fn call(began_us: u64, outcome: Outcome) -> Call {
    Call { cart: "bank".into(), began_us, ended_us: began_us + 5, outcome, ..Call::default() }
}

/// Moves 10 from the first account to the second.
fn transfer(receipt: &str, began_us: u64, outcome: Outcome) -> Transfer {
    let amounts = [(ACCOUNTS[0].into(), -10), (ACCOUNTS[1].into(), 10)].into();
    Transfer { call: call(began_us, outcome), receipt: receipt.into(), amounts, conflict: false }
}

/// The book after the opening and this many transfers.
fn audit(began_us: u64, moves: i64) -> Audit {
    let changes = [-10 * moves, 10 * moves, 0, 0, 0];
    let items = ACCOUNTS.into_iter().zip(changes.map(|change| OPENING_BALANCE + change));
    let book = items.chain([(COUNT, moves + 1)]).map(|(k, v)| (k.to_owned(), v.to_string()));
    Audit { call: call(began_us, Outcome::Ok), book: book.collect(), ..Audit::default() }
}

/// The opening at 0, the transfer `a` at 10, a query at 20, and the transfer `b` at 30.
fn history(b: Outcome, final_moves: i64, receipts: &[&str]) -> History {
    let amounts = ACCOUNTS.map(|account| (account.to_owned(), OPENING_BALANCE)).into();
    let opening = Transfer { amounts, ..transfer("open", 0, Outcome::Ok) };
    let receipts = receipts.iter().chain(&["open"]).map(|&it| (it.to_owned(), "1".to_owned()));
    let last = Audit { receipts: Some(receipts.collect()), ..audit(100, final_moves) };
    let mut history = History::default();
    history.header.transfers = true;
    history.transfers.transfers =
        vec![opening, transfer("a", 10, Outcome::Ok), transfer("b", 30, b)];
    history.transfers.audits = vec![audit(20, 1), last];
    history
}

fn sound() -> History {
    history(Outcome::Ok, 2, &["a", "b"])
}

fn violations(history: &History) -> Vec<String> {
    let of = |it: Judgement| {
        let id = it.id;
        it.violations.into_iter().map(move |it| format!("{id}: {}", it.what))
    };
    judge(history).into_iter().flat_map(of).collect()
}

fn inconclusive(history: &History) -> Vec<String> {
    judge(history).into_iter().flat_map(|it| it.inconclusive).collect()
}

#[track_caller]
fn assert_violates(history: &History, id: &str, phrase: &str) {
    let all = violations(history);
    assert!(all.iter().any(|it| it.starts_with(id) && it.contains(phrase)), "{all:?}");
}

#[test]
fn a_sound_history_passes_whether_or_not_an_unknown_transfer_took_effect() {
    for history in [
        sound(),
        history(Outcome::Unknown, 2, &["a", "b"]),
        history(Outcome::Unknown, 1, &["a"]),
        history(Outcome::Failed, 1, &["a"]),
    ] {
        assert_eq!(violations(&history), [""; 0]);
        assert_eq!(inconclusive(&history), [""; 0]);
        assert_eq!(judge(&history).iter().map(|it| it.judged).collect::<Vec<_>>(), [2, 3]);
    }
}

#[test]
fn a_query_that_shows_half_a_transfer_fails() {
    let mut history = sound();
    history.transfers.audits[0].book.insert(ACCOUNTS[0].into(), "980".into());
    assert_violates(&history, "T1", "does not add up to 5000");
}

#[test]
fn a_query_that_lacks_an_item_or_has_another_fails() {
    for item in [ACCOUNTS[4], COUNT] {
        let mut history = sound();
        history.transfers.audits[0].book.remove(item);
        assert_violates(&history, "T1", "invalid book");
    }
    let mut history = sound();
    history.transfers.audits[0].book.insert("book/other".into(), "0".into());
    assert_violates(&history, "T1", "invalid book");
}

#[test]
fn a_stale_or_empty_query_fails_although_its_total_is_right() {
    let mut history = sound();
    history.transfers.audits[0] = audit(20, 0);
    assert_violates(&history, "T1", "counts 1 transfers, but 2 preceded it");
    history.transfers.audits[0].book.clear();
    assert_violates(&history, "T1", "counts 0 transfers, but 2 preceded it");
}

#[test]
fn a_query_may_miss_a_concurrent_transfer_but_cannot_show_a_later_one() {
    let mut history = sound();
    history.transfers.audits[0] = audit(12, 0);
    assert_eq!(violations(&history), [""; 0]);
    history.transfers.audits[0] = audit(20, 2);
    assert_violates(&history, "T1", "counts 3 transfers, but 2 were possible");
}

#[test]
fn an_unknown_transfer_that_a_query_has_shown_must_stay() {
    let mut history = history(Outcome::Unknown, 1, &["a"]);
    history.transfers.audits.insert(1, audit(40, 2));
    assert_violates(&history, "T1", "counts 2 transfers, but 3 preceded it");
}

#[test]
fn an_acknowledged_transfer_without_a_receipt_is_lost() {
    let history = history(Outcome::Ok, 1, &["a"]);
    assert_violates(&history, "T2", "`b` is gone");
    assert!(judge(&history)[1].violations[0].lost);
}

#[test]
fn a_transfer_that_took_effect_twice_fails() {
    let mut history = history(Outcome::Unknown, 2, &["a"]);
    history.transfers.audits[1].receipts.as_mut().unwrap().insert("a".into(), "2".into());
    assert_violates(&history, "T2", "`a` took effect 2 times");
}

#[test]
fn a_receipt_of_a_failed_transfer_or_of_none_fails() {
    assert_violates(&history(Outcome::Failed, 2, &["a", "b"]), "T2", "`b` failed, but took effect");
    assert_violates(&history(Outcome::Ok, 2, &["a", "b", "c"]), "T2", "no client sent");
}

#[test]
fn an_unknown_transfer_that_took_effect_in_part_fails() {
    assert_violates(&history(Outcome::Unknown, 2, &["a"]), "T2", "its receipts give");
    assert_violates(&history(Outcome::Unknown, 1, &["a", "b"]), "T2", "its receipts give");
}

#[test]
fn a_bank_that_cannot_be_read_in_the_end_fails() {
    let mut history = sound();
    history.transfers.audits[1].call.outcome = Outcome::Failed;
    assert_violates(&history, "T2", "no final query succeeded");
}

#[test]
fn a_run_without_a_successful_query_or_transfer_is_inconclusive() {
    let mut history = sound();
    history.transfers.audits.remove(0);
    assert_eq!(inconclusive(&history), ["T1 checked no query of a register group under load"]);
    let mut history = sound();
    history.transfers.transfers.truncate(1);
    assert_eq!(inconclusive(&history), ["T2 checked no acknowledged transfer"]);
}

#[test]
fn a_run_in_which_every_call_fails_is_inconclusive() {
    let mut history = History::default();
    history.header.transfers = true;
    history.transfers.audits = vec![Audit { call: call(0, Outcome::Failed), ..Audit::default() }];
    assert_eq!(inconclusive(&history).len(), 2);
}
