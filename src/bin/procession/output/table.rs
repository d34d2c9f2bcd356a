//! Aligned tables for terminals.

use std::io;

use terminal_size::{Width, terminal_size_of};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// Spaces between columns.
const GAP: usize = 2;
/// Minimum width of the last column.
const LAST_MIN: usize = 10;

/// Column alignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Left,
    Right,
}

/// Each column is as wide as its widest cell. The last one is truncated to fit the terminal.
#[derive(Debug)]
pub(crate) struct Table<const N: usize> {
    sides: [Side; N],
    /// The cells of a row, and lines that belong under it.
    rows: Vec<([String; N], Vec<String>)>,
}

impl<const N: usize> Table<N> {
    pub(crate) fn new(heads: [(&str, Side); N]) -> Self {
        let head = (heads.map(|(head, _)| head.to_owned()), Vec::new());
        Self { sides: heads.map(|(_, side)| side), rows: vec![head] }
    }

    pub(crate) fn row(&mut self, cells: [String; N], below: Vec<String>) {
        self.rows.push((cells, below));
    }

    /// Renders the table. Truncates only if `width` is given.
    pub(crate) fn print(&self, width: Option<usize>) -> String {
        let widths = self.widths();
        let last = width.map(|width| self.last_width(width));
        let mut text = String::new();
        for (cells, below) in &self.rows {
            let mut line = String::new();
            for (column, cell) in cells.iter().enumerate() {
                if column == N - 1 {
                    line.push_str(&last.map_or_else(|| cell.clone(), |last| cut(cell, last)));
                    break;
                }
                let room = " ".repeat(widths[column] - cell.width());
                match self.sides[column] {
                    Side::Left => line.extend([cell, room.as_str()]),
                    Side::Right => line.extend([room.as_str(), cell]),
                }
                line.push_str(&" ".repeat(GAP));
            }
            text.push_str(line.trim_end());
            text.push('\n');
            for line in below {
                text.extend(["    ", line, "\n"]);
            }
        }
        text
    }

    /// Renders the table, and puts a last cell that does not fit in `width` on a line of its own.
    pub(crate) fn print_whole(mut self, width: Option<usize>) -> String {
        let last = width.map_or(usize::MAX, |width| self.last_width(width));
        for (cells, below) in &mut self.rows {
            if cells[N - 1].width() > last {
                below.insert(0, std::mem::take(&mut cells[N - 1]));
            }
        }
        self.print(None)
    }

    fn widths(&self) -> [usize; N] {
        let widest = |column: usize| self.rows.iter().map(|(row, _)| row[column].width()).max();
        std::array::from_fn(|column| widest(column).unwrap_or(0))
    }

    /// What the other columns leave of `width`.
    fn last_width(&self, width: usize) -> usize {
        let before: usize = self.widths()[..N - 1].iter().map(|width| width + GAP).sum();
        width.saturating_sub(before).max(LAST_MIN)
    }
}

fn cut(cell: &str, width: usize) -> String {
    if cell.width() <= width {
        return cell.to_owned();
    }
    let (mut short, mut left) = (String::new(), width - 1);
    for c in cell.chars() {
        let Some(rest) = left.checked_sub(c.width().unwrap_or(0)) else { break };
        left = rest;
        short.push(c);
    }
    short + "…"
}

/// `COLUMNS` if set, otherwise the terminal's width; `None` for a pipe or a file.
pub(crate) fn width() -> Option<usize> {
    let asked = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    asked.or_else(|| terminal_size_of(io::stdout()).map(|(Width(width), _)| width.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_only_the_last_is_cut() {
        let heads = [("GROUP", Side::Left), ("LETTERS", Side::Right), ("ERROR", Side::Left)];
        let mut table = Table::new(heads);
        table.row(["käse".into(), "12".into(), "no such case: 7".into()], Vec::new());
        table.row(["日本語".into(), "3".into(), String::new()], vec!["below it".into()]);
        let all = "\
GROUP   LETTERS  ERROR
käse         12  no such case: 7
日本語        3
    below it
";
        assert_eq!(table.print(None), all);
        assert_eq!(table.print(Some(80)), all);
        let narrow = all.replace("no such case: 7", "no such ca…");
        assert_eq!(table.print(Some(28)), narrow);
        assert_eq!(table.print(Some(1)), all.replace("no such case: 7", "no such c…"));
    }
}
