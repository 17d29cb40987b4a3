//! Columns of text as kubectl lays them out: padded to the widest cell, three spaces apart.

use crate::tabs;

/// Of `get` and all that prints as it does.
const MIN_WIDTH: usize = 6;
const PADDING: usize = 3;

/// Lays out rows below their header. A row may have fewer cells than the header.
pub fn layout(header: &[&str], rows: &[Vec<String>], with_header: bool) -> String {
    let mut text = String::new();
    if with_header {
        text.push_str(&header.join("\t"));
        text.push('\n');
    }
    for row in rows {
        text.push_str(&row.join("\t"));
        text.push('\n');
    }
    tabs::align(&text, MIN_WIDTH, PADDING)
}

/// Rows that come one after the other stand below each other: a column that was wide stays so.
#[derive(Debug, Default)]
pub struct Remembered {
    widths: Vec<usize>,
}

impl Remembered {
    pub fn layout(&mut self, rows: &[Vec<String>]) -> String {
        for row in rows {
            self.widths.resize(self.widths.len().max(row.len()), MIN_WIDTH);
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = (*width).max(cell.chars().count() + PADDING);
            }
        }
        let mut text = String::new();
        for row in rows {
            for (n, cell) in row.iter().enumerate() {
                text.push_str(cell);
                if n + 1 < row.len() {
                    pad(&mut text, cell, self.widths[n]);
                }
            }
            text.push('\n');
        }
        text
    }
}

/// Fills up behind `text`. Not by a format's width, which panics beyond 65,535.
pub fn pad(row: &mut String, text: &str, width: usize) {
    row.extend(std::iter::repeat_n(' ', width.saturating_sub(text.chars().count())));
}

#[cfg(test)]
mod tests {
    use super::{Remembered, layout};

    #[test]
    fn cells_may_be_longer_than_a_format_can_be_wide() {
        let rows = vec![vec!["x".repeat(100_000), "1".into()], vec!["y".into(), "2".into()]];
        let text = layout(&["LONG", "N"], &rows, true);
        assert_eq!(text.lines().nth(2).map(str::len), Some(100_004));
    }

    #[test]
    fn later_rows_stand_below_earlier_ones() {
        let row = |cells: [&str; 2]| vec![cells.map(str::to_owned).to_vec()];
        let mut columns = Remembered::default();
        assert_eq!(columns.layout(&row(["a-long-name", "1"])), "a-long-name   1\n");
        assert_eq!(columns.layout(&row(["b", "2"])), "b             2\n");
    }

    #[test]
    fn pads_to_the_widest_cell() {
        let rows =
            vec![vec!["web-1".into(), "1/1".into()], vec!["longer-name".into(), "0/1".into()]];
        let text = layout(&["NAME", "READY"], &rows, true);
        assert_eq!(text, "NAME          READY\nweb-1         1/1\nlonger-name   0/1\n");
    }
}
