//! Opens a dead-letter log and selects groups in it.

use std::path::Path;

use procession::{
    Budget, Error, ErrorKind, FileLog, FileReader, GroupLetters, LETTER_HEADER, Letters, Log,
    Partition, Position, Want,
};

use crate::args::{Kind, Selection};
use crate::output::names;

/// Works while a consumer has the log open. Never creates files.
pub(super) async fn read_only(dir: &Path) -> Result<FileReader, String> {
    let log = FileLog::open(dir).read_only().await.map_err(|e| e.to_string())?;
    if holds_letters(&log).await.map_err(|e| e.to_string())? {
        return Ok(log);
    }
    Err(format!(
        "{} is not a dead-letter or park log; set --dir to the folder of the log that the consumer \
         passes to `Policy::Park`, `Policy::Cascade` or `Policy::DeadLetter`",
        dir.display()
    ))
}

/// Takes the log's lock.
pub(super) async fn for_writing(dir: &Path) -> Result<FileLog, String> {
    // Check first: opening for writing would create a missing log.
    drop(read_only(dir).await?);
    FileLog::open(dir).await.map_err(|e| match e.kind() {
        ErrorKind::Locked => format!(
            "{e}\nIf that is a running consumer, stop it first, or call `Letters` on this log from \
             inside it. `list` and `show` work without the lock."
        ),
        _ => e.to_string(),
    })
}

/// Every record in a dead-letter log has the header, so checking one per partition is enough.
async fn holds_letters(log: &impl Log) -> Result<bool, Error> {
    let first = Budget::new(1, 1);
    let starts = log.ends(Position::Earliest).await?.into_iter().zip(0..);
    let wants: Vec<_> = starts
        .map(|(from, number)| Want { partition: Partition::new(number), from, max: first })
        .collect();
    let chunks = log.read(&wants, Budget::MAX).await?;
    let mut records = chunks.iter().flat_map(|chunk| &chunk.records);
    Ok(records.all(|stored| stored.headers().get(LETTER_HEADER).is_some()))
}

/// The selected groups of this kind. Fails if there are none.
pub(super) async fn select(
    letters: &Letters,
    kind: Kind,
    selection: &Selection,
) -> Result<Vec<GroupLetters>, String> {
    let mut list = letters.list().await.map_err(|e| e.to_string())?;
    if let Selection::Group(group) = selection {
        list.retain(|entry| entry.group == *group);
    }
    let (selected, others): (Vec<_>, _) = list.into_iter().partition(|of| kind.has(of.kind));
    if !selected.is_empty() {
        return Ok(selected);
    }
    let (word, other) = (kind.word(), kind.other().word());
    let mut message = match selection {
        Selection::All => format!("no {} in this log", kind.plural()),
        Selection::Group(group) => {
            format!("no {} of {} in this log", kind.plural(), names::quoted(group.as_ref()))
        }
    };
    match (selection, others.is_empty()) {
        (_, false) => {
            message +=
                &format!("; for its {}, run `procession {other} list`", kind.other().plural());
        }
        (Selection::Group(_), true) => {
            message += &format!("; run `procession {word} list` to see its groups");
        }
        (Selection::All, true) => {}
    }
    Err(message)
}
