//! Reports the duration of a sync to the recorder of the `metrics` crate.

use std::io;
use std::time::Instant;

use metrics::{Key, Label, Level, Metadata, Unit, with_recorder};

use crate::disk::DiskFile;

const NAME: &str = "procession.file.sync.duration";
const DESCRIPTION: &str = "Duration of a sync of appended records.";
static METADATA: Metadata<'static> = Metadata::new("procession", Level::INFO, None);

#[derive(Debug)]
pub(super) struct TimedSync(Key);

impl TimedSync {
    pub(super) fn new(log: &str) -> Self {
        Self(Key::from_parts(NAME, vec![Label::new("messaging.destination.name", log.to_owned())]))
    }

    pub(super) fn sync(&self, file: &dyn DiskFile) -> io::Result<()> {
        let started = Instant::now();
        let result = file.sync();
        let took = started.elapsed();
        // Registered each time, which costs far less than the sync, so the recorder may be installed late.
        with_recorder(|recorder| {
            recorder.describe_histogram(NAME.into(), Some(Unit::Seconds), DESCRIPTION.into());
            recorder.register_histogram(&self.0, &METADATA).record(took);
        });
        result
    }
}
