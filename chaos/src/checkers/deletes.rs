//! C7: deletes stay. A value that was deleted, with both the write and the delete acknowledged,
//! does not come back, also when a node returns that was away for long; and one whose delete has
//! certainly not begun is still there.

use std::collections::BTreeMap;

use super::judgement::Judgement;
use crate::history::{Action, History, Op};
use crate::scenario::WorkloadKind;

/// Each key is written once and then deleted, with the context of the write.
pub fn judge(history: &History) -> Judgement {
    let promise = "a key deleted with a context stays deleted, and other keys remain";
    let mut judgement = Judgement::of(WorkloadKind::Delete, "C7", promise);
    let mut keys: BTreeMap<&str, (Option<&Op>, Option<&Op>)> = BTreeMap::new();
    for op in history.of(WorkloadKind::Delete) {
        let pair = keys.entry(&op.invoke.key).or_default();
        match op.invoke.action {
            Action::Write => pair.0 = Some(op),
            Action::Delete => pair.1 = Some(op),
            Action::Read => {}
        }
    }
    let (mut deleted, mut collected, mut late) = (0, 0, 0);
    for (key, (write, delete)) in keys {
        let Some(written) = write.and_then(Op::answer) else {
            judgement.open += 1;
            continue;
        };
        let values = history.final_values(key);
        if delete.is_some_and(|delete| delete.answer().is_some()) {
            let is_back = values.is_some_and(|values| !values.is_empty());
            // A delete with a context removes only what that context covers, and checks no majority.
            // So an abandoned attempt may survive it, but the acknowledged attempt may not.
            if is_back
                && write.is_some_and(Op::has_abandoned_attempt)
                && !holds(history, key, written.dot.as_deref())
            {
                judgement.open += 1;
                late += 1;
                continue;
            }
            (judgement.judged, deleted) = (judgement.judged + 1, deleted + 1);
            let replicas = history.copies.get(key);
            collected += usize::from(
                replicas.is_some_and(|told| told.homes.iter().all(|c| c.hash.is_empty())),
            );
            if values != Some(&[]) {
                judgement.wrong(
                    key,
                    format!("the key was deleted, but the final read returned {values:?}"),
                );
            }
        } else if delete.is_some_and(Op::is_unknown) {
            judgement.open += 1;
        } else {
            judgement.judged += 1;
            if values.is_none_or(<[String]>::is_empty) {
                judgement.lost(key, "the key was never deleted, but the final read found nothing");
            }
        }
    }
    let tombstones = format!("{collected} of {deleted} tombstones were garbage collected");
    let back = format!(
        "{late} keys reappeared through an abandoned attempt that the context did not cover"
    );
    let notes = [(deleted, tombstones), (late, back)];
    let told = notes.into_iter().filter(|(count, _)| *count > 0).map(|(_, note)| note);
    judgement.note = told.collect::<Vec<_>>().join("; ");
    judgement
}

/// Whether the disk of some replica holds a write under its name.
fn holds(history: &History, key: &str, dot: Option<&str>) -> bool {
    let replicas = history.copies.get(key).map_or(&[][..], |told| &told.homes);
    replicas.iter().flat_map(|copy| &copy.dots).any(|held| Some(held.as_str()) == dot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::*;

    #[test]
    fn a_deleted_key_stays_gone() {
        let ops = [write(0, "delete/a", "v", 0, 9), delete(1, "delete/a", 10, 19)].concat();
        assert_eq!(judge(&history([ops.clone(), last("delete/a", &[])])).violations, []);
        let back = judge(&history([ops.clone(), last("delete/a", &["v"])])).violations;
        assert!(back.len() == 1 && !back[0].lost && back[0].key == "delete/a");
        assert_eq!(judge(&history([ops.clone(), unreadable("delete/a")])).violations.len(), 1);
        for (hash, note) in [("", "1 of 1"), ("h", "0 of 1")] {
            let disk: (&str, &[&str]) = (hash, &[]);
            let disks = copies("delete/a", [disk, disk, disk]);
            let judgement = judge(&history([ops.clone(), disks, last("delete/a", &[])]));
            assert!(judgement.note.starts_with(note), "{judgement:?}");
        }
    }

    #[test]
    fn a_key_that_nobody_deleted_stays() {
        let ops = write(0, "delete/a", "v", 0, 9);
        assert_eq!(judge(&history([ops.clone(), last("delete/a", &["v"])])).violations, []);
        assert!(judge(&history([ops, last("delete/a", &[])])).violations[0].lost);
    }

    #[test]
    fn an_earlier_attempt_of_the_write_may_come_late() {
        let ops = after_attempts(2, write(0, "delete/a", "v", 0, 9));
        let deleted = delete(1, "delete/a", 10, 19);
        let judgement = judge(&history([ops, deleted, last("delete/a", &["v"])]));
        assert_eq!((judgement.open, judgement.violations), (1, vec![]));
        assert!(judgement.note.contains("1 keys reappeared"));
    }

    #[test]
    fn a_retry_is_no_excuse_if_the_first_attempt_had_no_effect() {
        let mut ops = retried(write(0, "delete/a", "v", 0, 9));
        if let crate::history::Event::Ok(answer) = &mut ops[1] {
            answer.abandoned = Some(false);
        }
        let history = history([ops, delete(1, "delete/a", 10, 19), last("delete/a", &["v"])]);
        assert_eq!(judge(&history).violations.len(), 1);
    }

    #[test]
    fn a_retried_write_that_stays_deleted_is_checked() {
        let (ops, deleted) =
            (retried(write(0, "delete/a", "v", 0, 9)), delete(1, "delete/a", 10, 19));
        let judgement = judge(&history([ops.clone(), deleted.clone(), last("delete/a", &[])]));
        assert_eq!((judgement.judged, judgement.open), (1, 0));
        assert_eq!(judge(&history([ops, deleted, unreadable("delete/a")])).violations.len(), 1);
    }

    #[test]
    fn the_acknowledged_attempt_does_not_come_back() {
        let ops = named("a@9.0", after_attempts(2, write(0, "delete/a", "v", 0, 9)));
        let deleted = delete(1, "delete/a", 10, 19);
        let disk: (&str, &[&str]) = ("h", &["a@9.0"]);
        let disks = copies("delete/a", [disk, disk, disk]);
        assert_eq!(
            judge(&history([ops, deleted, disks, last("delete/a", &["v"])])).violations.len(),
            1
        );
    }
}
