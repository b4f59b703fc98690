//! How much of the membership log is used, below feature level 6. The log is never truncated.

use super::wire::admission::ADMISSIONS_MAX;

/// From half of the limit on, a running node logs the warning after this many more changes.
const LOG_EVERY: usize = 128;

/// The number of membership changes in a cluster's life so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogUsage(pub(crate) usize);

impl LogUsage {
    pub(crate) const MAX: usize = ADMISSIONS_MAX;

    /// What an operator must know from half of the limit on.
    pub(crate) fn warning(self) -> Option<String> {
        let (used, max) = (self.0, Self::MAX);
        let when = if used < max { "After the last one, no" } else { "No" };
        (used >= max / 2).then(|| {
            format!(
                "the cluster has used {used} of its {max} membership changes. {when} node can join, \
                 leave or be replaced. Upgrade all nodes: feature level 6 has no such limit"
            )
        })
    }

    /// The warning, if the change that reached this number repeats it.
    pub(super) fn reminder(self) -> Option<String> {
        self.warning().filter(|_| self.0.is_multiple_of(LOG_EVERY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_starts_at_half_and_is_repeated_at_the_limit() {
        assert_eq!(LogUsage(2047).warning(), None);
        assert!(LogUsage(2049).warning().unwrap().contains("2049 of its 4096"));
        let logged: Vec<usize> =
            (0..=4096).filter(|&it| LogUsage(it).reminder().is_some()).collect();
        assert_eq!((logged[0], logged.len()), (2048, 17));
        assert!(LogUsage(4096).reminder().unwrap().contains("No node can join"));
    }
}
