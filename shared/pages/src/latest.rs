//! Shares pages between the two decoders of a column that a shard both filters and outputs.

use super::headers::PageFacts;
use parking_lot::Mutex;
use parquet::column::page::Page;
use parquet::errors::Result;
use quipu_kernel::budget::Charge;
use std::sync::Arc;

pub(super) type ChargedPage = (Page, Arc<Charge>);

/// The dictionary page and the data page of the decoder that is ahead, with their offsets in the file. That decoder's
/// memory charge already covers them.
#[derive(Default)]
pub struct LatestPages([Mutex<Option<(u64, ChargedPage)>>; 2]);

impl LatestPages {
    pub(super) fn get_or_read(
        &self,
        facts: PageFacts,
        read: impl FnOnce() -> Result<ChargedPage>,
    ) -> Result<ChargedPage> {
        let mut latest = self.0[usize::from(facts.is_data)].lock();
        latest.take_if(|(offset, _)| *offset < facts.offset);
        match &*latest {
            Some((offset, page)) if *offset == facts.offset => Ok(page.clone()),
            Some(_) => read(),
            None => Ok(latest.insert((facts.offset, read()?)).1.clone()),
        }
    }
}
