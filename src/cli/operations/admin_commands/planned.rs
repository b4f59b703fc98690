//! What is to be applied, and on which version it was planned.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::Context as _;
use coterie_proto::RingChange;
use serde::Deserialize;

use crate::operations::plan::{ChangeArgs, ChangeDocument};
use crate::support::exit::{Coded, Exit};

/// Several times the plan that moves every replica of the largest ring.
const PLAN_BYTES_MAX: u64 = 64 << 20;

/// A plan's file: what `coterie plan -o json` prints, as far as it counts.
#[derive(Deserialize)]
struct PlanFile {
    parent: String,
    tag: String,
    change: ChangeDocument,
}

/// What is to be applied.
pub(super) struct Planned {
    pub(super) change: RingChange,
    /// The version that it was planned on; none if it is planned now.
    pub(super) parent: Option<String>,
    /// The version that the plan makes; none if it is planned now.
    pub(super) tag: Option<String>,
}

impl Planned {
    /// From a file, or from flags.
    ///
    /// # Errors
    /// If there are both or neither, or the file is no plan.
    pub(super) fn read(
        file: Option<&Path>,
        flags: &ChangeArgs,
        on: Option<String>,
    ) -> anyhow::Result<Self> {
        let wrong = |told: &str| Err(Coded::error(Exit::Usage, told));
        let change = flags.change();
        let Some(file) = file else {
            if !flags.is_given() {
                return wrong(
                    "no change was specified: use --join, --leave, --weight, --zone or \
                     --replicas, or pass a plan file",
                );
            }
            return Ok(Self { change, parent: on, tag: None });
        };
        if flags.is_given() {
            return wrong("specify the change with either a plan file or flags, not both");
        }
        let shown = file.display();
        let text = if file == Path::new("-") {
            read_plan(io::stdin()).context("cannot read standard input")?
        } else {
            File::open(file).and_then(read_plan).with_context(|| format!("cannot read {shown}"))?
        };
        let plan: PlanFile = serde_json::from_slice(&text).with_context(|| {
            format!(
                "{shown} is not a valid plan file; create one with `coterie plan -o json > \
                 plan.json`"
            )
        })?;
        Ok(Self { change: plan.change.into(), parent: Some(plan.parent), tag: Some(plan.tag) })
    }
}

fn read_plan(source: impl Read) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    if source.take(PLAN_BYTES_MAX + 1).read_to_end(&mut text)? as u64 > PLAN_BYTES_MAX {
        return Err(io::Error::other(format!("a plan is limited to {} MiB", PLAN_BYTES_MAX >> 20)));
    }
    Ok(text)
}
