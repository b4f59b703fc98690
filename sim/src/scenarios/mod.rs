//! Scripted scenarios. Each test is named after the rule that it checks.

#[cfg(test)]
mod anti_entropy;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod disks;
#[cfg(test)]
mod expiry;
#[cfg(test)]
mod full_disks;
#[cfg(test)]
mod gc;
#[cfg(test)]
mod gc_busy_keys;
#[cfg(test)]
mod gc_cost;
#[cfg(test)]
mod hints;
#[cfg(test)]
mod hung_reads;
#[cfg(test)]
mod lifecycle;
#[cfg(test)]
mod losses;
#[cfg(test)]
mod missed_writes;
#[cfg(test)]
mod offers;
#[cfg(test)]
mod quarantine;
#[cfg(test)]
mod rebuilds;
#[cfg(test)]
mod recovery;
#[cfg(test)]
mod replication;
#[cfg(test)]
mod ring_changes;
pub(super) mod script;
#[cfg(test)]
mod seeds;
#[cfg(test)]
mod support;
#[cfg(test)]
mod writes;
#[cfg(test)]
mod zones;
