//! Collects notes about input that is valid, but may not mean what it was read as.

/// Later notes of a kind are dropped, which bounds the memory and the output.
const NOTES_PER_KIND_MAX: u8 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    Header,
    Comment,
    JoinedRows,
    Total,
    Rule,
    Placeholders,
    Padding,
    Number,
}

#[derive(Default)]
pub(crate) struct Notes {
    counts: [u8; Note::Number as usize + 1],
    unread: Vec<String>,
}

impl Notes {
    pub(crate) fn add(&mut self, note: Note, line: u64, found: &str) {
        let count = &mut self.counts[note as usize];
        if *count == NOTES_PER_KIND_MAX {
            return;
        }
        *count += 1;
        let last =
            if *count == NOTES_PER_KIND_MAX { " (further cases are not reported)" } else { "" };
        self.unread
            .push(format!("line {line}: {}{last}", note.describe(&crate::error::excerpt(found))));
    }

    pub(crate) fn take(&mut self) -> Vec<String> {
        std::mem::take(&mut self.unread)
    }
}

impl Note {
    fn describe(self, found: &str) -> String {
        match self {
            Self::Header => format!("{found} looks like a header, but is read as data"),
            Self::Comment => format!("{found} looks like a comment, but is read as data"),
            Self::JoinedRows => format!(
                "a quote joins lines that look like rows into one, {found}; if it is a ditto mark, write out the value"
            ),
            Self::Total => format!("{found} looks like a total, but is read as data"),
            Self::Rule => format!("skipping the ruled line {found}"),
            Self::Placeholders => format!("{found} has only placeholders, but is read as data"),
            Self::Padding => {
                "found NUL bytes, which are dropped at the start of a line and at the end of the \
                input; check that the file is complete"
                    .to_owned()
            }
            Self::Number => format!(
                "the number {found} is taken as written, so other spellings of it are other keys"
            ),
        }
    }
}
