//! Clients of register groups. They query the balances of a bank, and then move an amount between two.
//!
//! Each client stays with one node and never retries. Every transfer increments a receipt of its own,
//! so the final audit shows whether one with an unknown outcome took effect.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use coterie_client::registers::{Condition, Group, Item, Query, Step};
use coterie_client::{Client, Error};
use rand::rngs::ChaCha8Rng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::caller::Nodes;
use crate::carts::{Load, pace};
use crate::history::backups::{Backups, RestoredBank};
use crate::history::carts::{Call, Outcome};
use crate::history::transfers::{
    ACCOUNTS, Audit, BOOK, COUNT, EARLY_PADDING_ITEMS, OPENING_BALANCE, PADDING, PADDING_BYTES,
    PADDING_ITEMS, RECEIPTS, Transfer, TransferEvent,
};
use crate::history::{Header, Recorder};

/// Fewer banks than clients, so that conditions fail.
const BANKS: u32 = 4;
const CLIENTS: u32 = 6;
const AMOUNT_MAX: i64 = 100;
/// It leaves time for the takeover from a frozen proposer.
const CALL_WITHIN: Duration = Duration::from_secs(3);
/// A failed final audit is repeated on the next node, after a pause that doubles.
const FINAL_ATTEMPTS: u32 = 5;
const FINAL_PAUSE: Duration = Duration::from_millis(500);
/// A client's pause during a backup. The pages of a bank are read milliseconds apart, and at the usual
/// pace a transfer seldom falls between them.
const HURRIED_PAUSE: Duration = Duration::from_millis(10);
/// A restored bank is read only once, so the query has time for a busy machine.
const RESTORED_WITHIN: Duration = Duration::from_secs(60);

/// What all transfer clients share.
#[derive(Clone)]
pub struct Banks {
    nodes: Arc<Nodes>,
    recorder: Arc<Recorder>,
    /// Part of each group's name, so that runs can share a cluster.
    run: String,
    is_padded: bool,
    is_idle: Arc<AtomicBool>,
    is_hurried: Arc<AtomicBool>,
}

struct Teller {
    banks: Banks,
    number: u32,
    random: ChaCha8Rng,
    sent: u64,
}

/// A transfer's changes to the accounts.
#[derive(Default)]
struct Plan {
    steps: Vec<Step>,
    amounts: BTreeMap<String, i64>,
}

impl Banks {
    /// `None` if the run has no transfers.
    pub fn of(header: &Header, nodes: &Arc<Nodes>, recorder: &Arc<Recorder>) -> Option<Self> {
        header.transfers.then(|| Self {
            nodes: nodes.clone(),
            recorder: recorder.clone(),
            run: header.run.clone(),
            is_padded: header.backups == Backups::On,
            is_idle: Arc::default(),
            is_hurried: Arc::default(),
        })
    }

    /// Starts the clients beside a load of `rate` operations a second.
    pub fn start(&self, rate: u32, seed: u64) -> Load {
        let mut load = Load::default();
        for number in 0..CLIENTS {
            let random = ChaCha8Rng::seed_from_u64(!seed ^ (u64::from(number + 1) << 40));
            let teller = Teller { banks: self.clone(), number, random, sent: 0 };
            // Each turn makes two calls.
            load.spawn(|stop| teller.run(2 * pace(rate, CLIENTS), stop));
        }
        load
    }

    /// The clients begin no transfer while this is set.
    pub fn idle_switch(&self) -> Arc<AtomicBool> {
        self.is_idle.clone()
    }

    /// The clients hardly pause while this is set.
    pub fn hurry_switch(&self) -> Arc<AtomicBool> {
        self.is_hurried.clone()
    }

    /// Reads the book and the receipts of every bank.
    pub async fn read_back(&self) {
        let audits: JoinSet<_> = (0..BANKS).map(|bank| self.clone().audit_finally(bank)).collect();
        audits.join_all().await;
    }

    async fn audit_finally(self, bank: u32) {
        for attempt in 0..FINAL_ATTEMPTS {
            let (group, call) = self.begin(bank, bank + attempt);
            let mut audit = Audit { call, ..Audit::default() };
            let result = read_all(&group, &mut audit).await;
            self.end(&mut audit.call, result.as_ref().err());
            let is_over = audit.receipts.is_some();
            self.recorder.record(&TransferEvent::Audit(audit));
            if is_over {
                return;
            }
            sleep(FINAL_PAUSE * 2_u32.pow(attempt)).await;
        }
    }

    /// Queries a book through the member with this number, and records it.
    async fn audit(&self, bank: u32, member: u32) -> Option<Vec<Item>> {
        let (group, call) = self.begin(bank, member);
        let result = list(&group, BOOK).await;
        let book = result.as_deref().map_or_default(values);
        let mut audit = Audit { call, book, ..Audit::default() };
        self.end(&mut audit.call, result.as_ref().err());
        self.recorder.record(&TransferEvent::Audit(audit));
        result.ok()
    }

    /// Makes one attempt through the member with this number, and records it.
    async fn transfer(&self, bank: u32, member: u32, receipt: String, plan: Plan) {
        let (group, mut call) = self.begin(bank, member);
        let counters = [Step::increment(COUNT, 1), Step::increment(receipt.clone(), 1)];
        let result = group.transact(plan.steps.into_iter().chain(counters)).await;
        self.end(&mut call, result.as_ref().err());
        let conflict = result.is_ok_and(|outcome| !outcome.succeeded);
        if conflict {
            call.outcome = Outcome::Failed;
        }
        let transfer = Transfer { call, receipt, amounts: plan.amounts, conflict };
        self.recorder.record(&TransferEvent::Transfer(transfer));
    }

    fn begin(&self, bank: u32, member: u32) -> (Group, Call) {
        let members = self.nodes.members();
        let node = members[member as usize % members.len()];
        let name = name(&self.run, bank);
        let registers = self.nodes.client(node).0.registers().with_timeout(CALL_WITHIN);
        let call = Call {
            cart: name.clone(),
            node: self.nodes.name(node).to_owned(),
            began_us: self.recorder.now_us(),
            ..Call::default()
        };
        (registers.group(name), call)
    }

    fn end(&self, call: &mut Call, error: Option<&Error>) {
        call.ended_us = self.recorder.now_us();
        call.error = error.map_or_default(Error::to_string);
        call.outcome = match error {
            None => Outcome::Ok,
            Some(error) if !error.outcome_is_known() => Outcome::Unknown,
            Some(_) => Outcome::Failed,
        };
    }
}

impl Teller {
    async fn run(mut self, pace: Duration, stop: Arc<AtomicBool>) {
        sleep(pace * self.number / CLIENTS).await;
        let mut turns = interval(pace);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !stop.load(Relaxed) {
            if self.banks.is_hurried.load(Relaxed) {
                turns.reset_after(HURRIED_PAUSE.min(pace));
            }
            turns.tick().await;
            if self.banks.is_idle.load(Relaxed) {
                continue;
            }
            let bank = self.random.random_range(0..BANKS);
            let Some(book) = self.banks.audit(bank, self.number).await else { continue };
            if book.is_empty() && self.banks.is_padded {
                let group = self.banks.begin(bank, self.number).0;
                if group.transact((0..EARLY_PADDING_ITEMS).map(padding)).await.is_err() {
                    continue;
                }
            }
            // The checker reports a book that lacks an account or a number.
            let Some(plan) = self.plan(&book) else { continue };
            self.sent += 1;
            let receipt = format!("{RECEIPTS}{}-{}", self.number, self.sent);
            self.banks.transfer(bank, self.number, receipt, plan).await;
        }
    }

    fn plan(&mut self, book: &[Item]) -> Option<Plan> {
        let mut plan = Plan::default();
        if book.is_empty() {
            for account in ACCOUNTS {
                let step = Step::set(account, OPENING_BALANCE.to_string()).when(Condition::Absent);
                plan.steps.push(step);
                plan.amounts.insert(account.to_owned(), OPENING_BALANCE);
            }
            if self.banks.is_padded {
                plan.steps.extend((EARLY_PADDING_ITEMS..PADDING_ITEMS).map(padding));
            }
            return Some(plan);
        }
        let amount = self.random.random_range(1..=AMOUNT_MAX);
        for (&account, amount) in ACCOUNTS.sample(&mut self.random, 2).zip([-amount, amount]) {
            let item = book.iter().find(|item| item.sort == account)?;
            let balance: i64 = str::from_utf8(&item.value).ok()?.parse().ok()?;
            let set = Step::set(account, balance.checked_add(amount)?.to_string());
            // A set changes the total if its condition is ignored. Nothing guards a transfer of two
            // increments, so it would show if the store ran a transaction twice.
            plan.steps.push(match self.random.random_range(0..4) {
                0 => set.when(Condition::Version(item.version)),
                1 => set.when(Condition::Value(item.value.clone())),
                _ => Step::increment(account, amount),
            });
            plan.amounts.insert(account.to_owned(), amount);
        }
        Some(plan)
    }
}

/// Reads every bank of the run from a cluster into which a backup was restored.
pub async fn read_restored(
    client: &Client,
    run: &str,
) -> Result<BTreeMap<String, RestoredBank>, Error> {
    let mut banks = BTreeMap::new();
    for name in (0..BANKS).map(|bank| name(run, bank)) {
        let group = client.registers().with_timeout(RESTORED_WITHIN).group(name.clone());
        let bank = RestoredBank {
            book: values(&list(&group, BOOK).await?),
            receipts: values(&list(&group, RECEIPTS).await?),
            padding_bytes: list(&group, PADDING).await?.iter().map(|it| it.value.len()).sum(),
        };
        banks.insert(name, bank);
    }
    Ok(banks)
}

/// The receipts take several pages, so they count only if no late transfer changed the book meanwhile.
async fn read_all(group: &Group, audit: &mut Audit) -> Result<(), Error> {
    audit.book = values(&list(group, BOOK).await?);
    let receipts = values(&list(group, RECEIPTS).await?);
    if values(&list(group, BOOK).await?) == audit.book {
        audit.receipts = Some(receipts);
    }
    Ok(())
}

fn padding(item: usize) -> Step {
    Step::set(format!("{PADDING}{item:02}"), vec![0; PADDING_BYTES])
}

fn name(run: &str, bank: u32) -> String {
    format!("bank/{run}/{bank}")
}

/// The checker judges whether a result is torn.
async fn list(group: &Group, prefix: &'static str) -> Result<Vec<Item>, Error> {
    group.query(Query::all().prefix(prefix).allow_torn()).collect().await
}

fn values(items: &[Item]) -> BTreeMap<String, String> {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    items.iter().map(|item| (text(&item.sort), text(&item.value))).collect()
}
