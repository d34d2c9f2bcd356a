//! One row of either format.

use std::fmt;
use std::sync::Arc;

use crate::names;

/// A CSV row or a line of JSON.
#[derive(Clone)]
pub struct Row {
    line: u64,
    fields: Vec<String>,
    content: Content,
}

/// Leaves out the values, which become a payload.
impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Row").field("line", &self.line).finish_non_exhaustive()
    }
}

#[derive(Clone)]
pub(crate) enum Content {
    Csv { names: Arc<[String]>, values: Vec<String> },
    Json(String),
}

impl Row {
    pub(crate) const fn new(line: u64, fields: Vec<String>, content: Content) -> Self {
        Self { line, fields, content }
    }

    /// The number of the line on which the row starts. The first line is 1.
    #[must_use]
    pub const fn line(&self) -> u64 {
        self.line
    }

    /// The value of a required field, by its position in the list given to
    /// [`Reader::new`](crate::Reader::new). JSON numbers and Booleans are returned as written.
    ///
    /// # Panics
    /// If `index` is beyond that list.
    #[must_use]
    pub fn field(&self, index: usize) -> &str {
        &self.fields[index]
    }

    /// The row as a JSON object. A CSV row has strings in column order; a line of JSON is unchanged.
    #[must_use]
    pub fn into_json(self) -> String {
        let (names, values) = match self.content {
            Content::Json(text) => return text,
            Content::Csv { names, values } => (names, values),
        };
        let mut json = vec![b'{'];
        for ((name, value), number) in names.iter().zip(&values).zip(1..) {
            if name.is_empty() && value.is_empty() {
                continue;
            }
            if json.len() > 1 {
                json.push(b',');
            }
            push_string(&mut json, &names::column(name, number));
            json.push(b':');
            push_string(&mut json, value);
        }
        json.push(b'}');
        String::from_utf8(json).unwrap_or_else(|_| unreachable!("JSON is UTF-8"))
    }
}

fn push_string(json: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(json, text).expect("writing to memory cannot fail");
}
