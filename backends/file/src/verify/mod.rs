//! Checks every file of a log without changing any, also while a writer appends and retention deletes.
//!
//! Only bytes that are known to be synced can be damaged: those below the end that the next segment records, or, in
//! the newest segment, those that recovery would require to be intact.

mod findings;
pub(crate) mod report;
mod segment;

use procession_core::{Error, ErrorKind};

use self::findings::Findings;
use self::report::{Damage, VerifyReport};
use crate::disk::{Kind, read_whole};
use crate::errors::system;
use crate::format::meta::Meta;
use crate::format::segment::SegmentHeader;
use crate::progress::Snapshot;
use crate::recovery::check::check_tail;
use crate::recovery::inspect::Inspector;
use crate::segment::folder::{Folder, META};
use crate::segment::index;
use crate::segment::trims::Trims;

const OPERATION: &str = "verify the log";

pub(crate) fn verify(
    folder: &Folder,
    meta: &Meta,
    on_progress: &mut dyn FnMut(u64, u64),
) -> Result<VerifyReport, Error> {
    let (log, partitions) = (meta.log, meta.width().get() as usize);
    let files = Inspector { folder, log, partitions, skip_corruption: false };
    // In this order, a segment that a later step misses was removed before the progress is read. The second listing
    // has any segment that the first one missed because it was created meanwhile.
    let reached = files.reached()?;
    let newest = list(folder, Folder::parse)?.last().copied().unwrap_or(0);
    let mut ids = list(folder, Folder::parse)?;
    let store = Snapshot::read(folder, log)?;
    // Retention never removes the newest segment.
    let reached = reached.max(store.trims.last().map_or(0, |removed| removed + 1));
    ids.retain(|id| *id <= newest.max(reached) && !store.trims.contains(*id));

    let mut verifier = Verifier {
        files,
        meta: meta.clone(),
        trims: store.trims.clone(),
        findings: Findings::new(partitions),
    };
    let mut previous = 0_u64;
    for (done, id) in (1..).zip(&ids) {
        verifier.check_gap(previous.saturating_add(1), *id);
        verifier.check_segment(*id, done == ids.len() as u64)?;
        on_progress(done, ids.len() as u64);
        previous = *id;
    }
    verifier.check_gap(previous.saturating_add(1), reached.saturating_add(1));
    for id in list(folder, Folder::parse_index)? {
        verifier.check_index(id);
    }
    if verifier.findings.routing() > verifier.meta.epoch().get() {
        // The files were checked against the wrong partition count, so intact records appear damaged.
        let report = verifier.findings.report();
        (report.damage, report.damage_omitted) = (Vec::new(), 0);
        let cause = "the metadata is older than the log's last resize; restore it and verify again";
        verifier.findings.damage(Damage::new(folder.at(META), None, cause));
    }
    // A log that has never had a segment has no progress files yet.
    if let Some((file, at, cause)) = store.damage.filter(|_| reached > 0 || newest > 0) {
        verifier.findings.damage(Damage::new(file, at, cause));
    }
    Ok(std::mem::take(verifier.findings.report()))
}

/// The ids of the files of one kind, ascending.
fn list(folder: &Folder, parse: fn(&str) -> Option<u64>) -> Result<Vec<u64>, Error> {
    let names = folder.disk.list(&folder.path).map_err(|e| system(OPERATION, &folder.path, e))?;
    let mut ids: Vec<_> = names.iter().filter_map(|name| parse(name)).collect();
    ids.sort_unstable();
    Ok(ids)
}

struct Verifier<'a> {
    files: Inspector<'a>,
    meta: Meta,
    trims: Trims,
    findings: Findings,
}

impl Verifier<'_> {
    /// Follows a writer that resizes the log. Call it after choosing the bytes to check.
    fn load_resizes(&mut self) {
        if let Ok(Some(meta)) = self.files.folder.newer_meta(&self.meta) {
            self.files.partitions = meta.width().get() as usize;
            self.findings.widen(self.files.partitions);
            self.meta = meta;
        }
    }

    /// The segments `from..to` were not listed.
    fn check_gap(&mut self, from: u64, to: u64) {
        let folder = self.files.folder;
        // One that exists now was created after the listing.
        let is_lost = |id: &u64| {
            !self.trims.contains(*id)
                && folder.disk.kind(&folder.segment(*id)).ok() != Some(Kind::File)
        };
        let (first, last) = ((from..to).find(is_lost), (from..to).rfind(is_lost));
        if let Some((first, last)) =
            first.zip(last).filter(|(first, _)| !self.is_removed_now(*first))
        {
            let cause = match first == last {
                true => "the segment is missing and was not removed by retention".to_owned(),
                false => format!(
                    "segments {first} to {last} are missing and were not removed by retention"
                ),
            };
            self.findings.damage(Damage::new(folder.segment(first), None, cause));
        }
        if self.trims.between(from - 1, to.min(self.trims.last().unwrap_or(0) + 1)).next().is_some()
        {
            self.findings.removed();
        }
    }

    fn check_segment(&mut self, id: u64, is_newest: bool) -> Result<(), Error> {
        let report = self.findings.report();
        let before = (report.damage.len(), report.damage_omitted);
        report.segments += 1;
        let path = self.files.folder.segment(id);
        self.load_resizes();
        let checked = self.files.header(id).and_then(|(header, _)| {
            self.check_frames(&header, is_newest).map_err(|e| system(OPERATION, &path, e))
        });
        if let Err(error) = checked {
            let (at, cause) = match error.kind() {
                ErrorKind::Version | ErrorKind::Unsupported => return Err(error),
                ErrorKind::Corrupt => (
                    Some(0),
                    "the segment header is damaged, so its records cannot be read".to_owned(),
                ),
                ErrorKind::Mismatch => {
                    (Some(0), "the file is another segment, or of another log".to_owned())
                }
                _ => {
                    let cause = std::error::Error::source(&error).unwrap_or(&error);
                    (None, format!("the file cannot be read ({cause})"))
                }
            };
            self.findings.damage(Damage::new(path, at, cause));
        }
        let report = self.findings.report();
        // Retention deletes a segment, or reuses its file, even while it is being read.
        if (report.damage.len(), report.damage_omitted) != before && self.is_removed_now(id) {
            let report = self.findings.report();
            report.damage.truncate(before.0);
            report.damage_omitted = before.1;
            self.findings.removed();
        }
        Ok(())
    }

    fn check_frames(&mut self, header: &SegmentHeader, is_newest: bool) -> std::io::Result<()> {
        let (id, path) = (header.id, self.files.folder.segment(header.id));
        let file = self.files.folder.disk.open_read(&path)?;
        self.findings.segment(&header.base);
        let recorded = || Some(self.files.header(id.checked_add(1)?).ok()?.0.previous_end);
        let end = match self.trims.end_of(id).or_else(recorded) {
            Some(end) => end,
            None => {
                let durable = self.files.checkpoint().bytes_of(id);
                let bytes = read_whole(&*file)?;
                self.load_resizes();
                let tail = check_tail(&bytes, header, self.files.partitions, durable);
                let report = self.findings.report();
                report.records += tail.records;
                report.torn_bytes += if is_newest { tail.torn_bytes } else { 0 };
                tail.proven
            }
        };
        self.load_resizes();
        // `end` comes from a header, which may be damaged.
        let report = self.findings.report();
        report.bytes = report.bytes.saturating_add(end);
        segment::check((&*file, &path), header, end, &mut self.findings);
        Ok(())
    }

    /// Reads the list of removed segments again.
    fn is_removed_now(&mut self, id: u64) -> bool {
        if let Ok(store) = Snapshot::read(self.files.folder, self.files.log)
            && store.damage.is_none()
        {
            self.trims = store.trims;
        }
        self.trims.contains(id)
    }

    /// A missing index is not damage: it is written in the background, and rebuilt when the log opens.
    fn check_index(&mut self, id: u64) {
        self.load_resizes();
        let Inspector { folder, log, partitions, .. } = self.files;
        let path = folder.index(id);
        let found =
            index::read_orphan(&folder.disk, &path, log, id, partitions).and_then(|groups| {
                groups.map_or(Ok(Some(None)), |it| Ok(it.first_damage()?.map(Some)))
            });
        let damaged = "the index is damaged; close the log and delete the file, and the next open rebuilds it";
        let (at, cause) = match found {
            Ok(None) => return,
            Ok(Some(at)) => (at, damaged.to_owned()),
            Err(e) => (None, format!("the file cannot be read ({e})")),
        };
        if folder.disk.kind(&path).ok() != Some(Kind::Missing) {
            self.findings.damage(Damage::new(path, at, cause));
        }
    }
}
