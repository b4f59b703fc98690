//! The compaction filter. It drops entries that a table outside the merge has overwritten or removed,
//! moves separated values to new blob files, and ends the merge when the store closes.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use fjall::Keyspace;
use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};
use lsm_tree::{InternalValue, Table, UserKey};

use crate::blocks::{Files, Reach};
use crate::lookup::Lookup;
use crate::tables::is_system_error;
use crate::trees::Trees;

thread_local! {
    /// The filter for the merge that this thread is about to run. The engine takes its filter factory once, when it
    /// opens, and a merge has no argument for a filter. The factory therefore picks it up here.
    static NEXT: Cell<Option<Filter>> = const { Cell::new(None) };
}

type Factories = Arc<dyn Fn(&str) -> Option<Arc<dyn Factory>> + Send + Sync>;

/// The filters that the engine must be opened with.
pub fn filters() -> Factories {
    Arc::new(|_: &str| Some(Arc::new(Filters) as Arc<dyn Factory>))
}

pub struct Filter {
    pub trees: Arc<Trees>,
    pub keyspace: Keyspace,
    /// Sorted runs that are all above the merge's input.
    pub newer: Vec<Vec<Table>>,
    /// In key order.
    pub moved: Vec<Moved>,
}

/// A separated value that is to be written again.
pub struct Moved {
    pub key: UserKey,
    pub len: usize,
}

impl Filter {
    /// Applies the filter to the merge that `merge` runs on this thread.
    pub fn during<T>(self, merge: impl FnOnce() -> T) -> T {
        NEXT.set(Some(self));
        let result = merge();
        NEXT.set(None);
        result
    }
}

/// The newest entry of a key in sorted runs. It may be a removal.
pub fn newest(
    files: &Files,
    runs: &[Vec<Table>],
    key: &[u8],
) -> lsm_tree::Result<Option<InternalValue>> {
    Lookup::new(files, key, Reach::DISK).in_runs(runs)
}

struct Filters;

impl Factory for Filters {
    fn name(&self) -> &'static str {
        "reclaim"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Installed(NEXT.take()))
    }
}

/// Has no filter in a merge that the engine started.
struct Installed(Option<Filter>);

impl CompactionFilter for Installed {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        let Some(Filter { trees, keyspace, newer, moved }) = &self.0 else {
            return Ok(Verdict::Keep);
        };
        trees.check_open().map_err(io::Error::other)?;
        if let Ok(at) = moved.binary_search_by(|it| it.key.cmp(item.key())) {
            // Replacing a value with itself makes the engine write it to a new blob file.
            return write_again(&item, moved[at].len);
        }
        // Holding on to the files would keep a replaced block cache alive for the whole merge.
        let is_garbage =
            !newer.is_empty() && newest(&trees.views.files(keyspace), newer, item.key())?.is_some();
        // `Destroy` leaves no removal behind. None is needed, because the newer entry still hides any older one.
        Ok(if is_garbage { Verdict::Destroy } else { Verdict::Keep })
    }
}

/// A corrupt value stays in its file, so that it does not keep the others from moving.
fn write_again(item: &ItemAccessor<'_>, len: usize) -> CompactionFilterResult {
    match item.value() {
        // The engine takes the length from a header that has no checksum.
        Ok(value) if value.len() == len => Ok(Verdict::ReplaceValue(value)),
        Err(error) if is_system_error(&error) => Err(error),
        Ok(_) | Err(_) => Ok(Verdict::Keep),
    }
}
