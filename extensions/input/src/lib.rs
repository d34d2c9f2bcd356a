//! Reads CSV and JSON Lines files as people and spreadsheets save them, in constant memory.
//!
//! ```
//! use procession_input::{Options, Reader};
//!
//! let file = "Orders in May\r\n\r\nID;STATE\r\n17;paid\r\n;\r\n";
//! let mut reader = Reader::new(file.as_bytes(), &["id"], Options::default())?;
//! let row = reader.next().expect("one row")?;
//! assert_eq!((row.line(), row.field(0)), (4, "17"));
//! assert_eq!(row.into_json(), r#"{"id":"17","state":"paid"}"#);
//! assert!(reader.next().is_none());
//! # Ok::<_, procession_input::Error>(())
//! ```
//!
//! # Both formats
//! - The input is JSON Lines if its first character other than white space is `{`, and CSV otherwise.
//! - The encoding is UTF-8, or UTF-16 if the input starts with its byte order mark. Any other needs
//!   [`Options::encoding`].
//! - Lines end with LF, CRLF or CR, and a quoted value keeps its own. Blank lines are skipped.
//! - A field name matches in any letter case, unless another one matches exactly.
//! - In JSON, `order.id` is the field of that name, or else the field `id` of the object `order`.
//! - Input that is valid but may be misread is reported by [`Reader::take_notes`].
//!
//! # CSV
//! - The header is the first of the first 100 lines that has all required fields. It determines the
//!   separator: comma, semicolon, tab or `|`. Titles above it are skipped. If one of the next rows could be the
//!   header too, that is an error; see [`Options::header_line`].
//! - Rows without values, ruled lines and repetitions of the header are skipped. A header with other columns is an error.
//! - Values are unchanged. White space outside quotes is removed only if the header has some too, and from the result
//!   of [`Row::field`], so that a stray space makes no other key.
//! - Column names are unchanged, except that a header in capitals is converted to lower case if the first required
//!   field is given so.
//! - A column without a name is called `column N`, and is omitted where it is empty.
//! - A row with too few or too many fields, or with a misplaced quote, is an error.
//! - Text after a closing quote, duplicate column names, and a second header with the columns in
//!   another order, as in joined exports, are errors too.
//!
//! # Notes and limits
//! - Ruled lines such as `--,--`, and NUL bytes at the start of a line or the end of the file, are
//!   dropped with a note.
//! - A total row, a row of dashes, a row that resembles a header, and ditto marks (`"`) that join
//!   rows are kept, with a note.
//! - CSV has no comments, and `#17` can be a key. So a row that starts with `#`, `//` or a similar
//!   mark is kept with a note too, or is an error if it has another number of fields.
//! - A key such as `1000.0` or `1.2E+11` is kept as written, with a note. It is a different key
//!   from `1000`.
//! - There are at most ten notes of each kind. `procession send` prints them on standard error,
//!   with their lines.
//! - Compressed files, spreadsheets and other binary formats are an error.
//! - A line above 16 MiB or 250,000 fields is an error.

mod csv;
mod error;
#[cfg(test)]
mod fuzz;
mod json;
mod lines;
mod names;
mod notes;
mod reader;
mod row;
mod split;
mod suspect;

pub use self::error::{Error, ErrorKind};
pub use self::reader::{Format, Options, Reader};
pub use self::row::Row;
