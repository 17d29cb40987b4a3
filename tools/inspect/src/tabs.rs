//! Text with tabs, laid out in columns as kubectl's tab writer (Go's `text/tabwriter`) does it:
//! a cell is what a tab ends, and cells of one column in lines that follow each other are one
//! block, as wide as its widest. Pure.

/// Makes control characters visible, except newlines and tabs, so that text from the cluster cannot
/// control the terminal.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\u{1b}' => escaped.push_str("^["),
            c if c.is_control() && !matches!(c, '\n' | '\t') => escaped.extend(c.escape_default()),
            c => escaped.push(c),
        }
    }
    escaped
}

/// A column is at least `min_width` wide, and `padding` wider than its widest cell. What stands
/// behind a line's last tab belongs to no column.
pub fn align(text: &str, min_width: usize, padding: usize) -> String {
    let text = escape(text);
    let lines: Vec<Vec<&str>> = text.split('\n').map(|line| line.split('\t').collect()).collect();
    let mut widths: Vec<Vec<usize>> = vec![Vec::new(); lines.len()];
    // Lines that have a cell in this column.
    let mut having: Vec<usize> = (0..lines.len()).collect();
    for column in 0.. {
        having.retain(|line| lines[*line].len() > column + 1);
        let mut rest = having.as_slice();
        while let Some(first) = rest.first() {
            let following = rest.iter().enumerate().take_while(|(n, line)| **line == first + n);
            let (block, others) = rest.split_at(following.count());
            let width = |line: &usize| lines[*line][column].chars().count() + padding;
            let widest = block.iter().map(width).max().unwrap_or(0).max(min_width);
            block.iter().for_each(|line| widths[*line].push(widest));
            rest = others;
        }
        if having.is_empty() {
            break;
        }
    }
    let mut out = String::with_capacity(text.len() * 2);
    for (n, (cells, widths)) in lines.iter().zip(&widths).enumerate() {
        if n > 0 {
            out.push('\n');
        }
        for (n, cell) in cells.iter().enumerate() {
            out.push_str(cell);
            if let Some(width) = widths.get(n) {
                let missing = width.saturating_sub(cell.chars().count());
                out.extend(std::iter::repeat_n(' ', missing));
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::align;

    #[test]
    fn blocks_end_where_a_line_has_no_such_cell() {
        let text = "Name:\tweb\nLabels:\ta=b\n\tc=d\nContainers:\n  web:\n    Image:\ti\n    Host Port:\t0\n";
        assert_eq!(
            align(text, 0, 2),
            "Name:    web\nLabels:  a=b\n         c=d\nContainers:\n  web:\n    Image:      i\n    Host Port:  0\n"
        );
    }

    #[test]
    fn empty_cells_and_narrow_columns_have_their_room() {
        assert_eq!(align("a\t\tb\nlonger\tx\tc", 0, 2), "a          b\nlonger  x  c");
        assert_eq!(align("N\tK\na\tv\n", 6, 3), "N     K\na     v\n");
        assert_eq!(align("", 0, 2), "");
        assert_eq!(align("no tab", 0, 2), "no tab");
    }
}
