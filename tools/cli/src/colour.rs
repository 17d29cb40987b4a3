//! Colours for `get` and `diff` on a terminal. They are added to finished text, so they move no
//! column. Pure.

const RED: &str = "\x1b[31m";
const GREEN: &str = "\x1b[32m";
const YELLOW: &str = "\x1b[33m";
const CYAN: &str = "\x1b[36m";
const BOLD: &str = "\x1b[1m";
const PLAIN: &str = "\x1b[0m";

/// Colours the words in the column STATUS. `table` is the layout of `rows`, with or without its
/// header line.
pub fn statuses(table: &str, header: &[String], rows: &[Vec<String>]) -> String {
    let Some(column) = header.iter().position(|name| name == "STATUS") else {
        return table.to_owned();
    };
    let mut lines: Vec<String> = table.split_inclusive('\n').map(str::to_owned).collect();
    for (line, row) in lines.iter_mut().rev().zip(rows.iter().rev()) {
        let Some(cells) = row.get(..=column) else { continue };
        // Cell by cell, since a name may contain the same word as the status.
        let end =
            cells.iter().try_fold(0, |at, cell| Some(at + line[at..].find(cell)? + cell.len()));
        if let Some(end) = end {
            let status = &cells[column];
            // A node's is a list: Ready,SchedulingDisabled
            let words: Vec<_> =
                status.split(',').map(|word| paint(of_status(word), word)).collect();
            line.replace_range(end - status.len()..end, &words.join(","));
        }
    }
    lines.concat()
}

/// Green is at work, yellow is on its way, red needs somebody. What has ended well stays plain.
fn of_status(word: &str) -> Option<&'static str> {
    match word {
        "Running" | "Ready" | "Active" | "Bound" | "Available" => Some(GREEN),
        "Pending" | "ContainerCreating" | "PodInitializing" | "Terminating" | "Suspended"
        | "SchedulingGated" | "SchedulingDisabled" | "Released" => Some(YELLOW),
        "NotReady" | "Lost" | "Evicted" | "InvalidImageName" => Some(RED),
        _ if FAULTS.iter().any(|fault| word.contains(fault)) => Some(RED),
        _ if word.starts_with("Init:") => Some(YELLOW),
        _ => None,
    }
}

/// Parts of the reasons of containers and jobs: `ErrImagePull`, `Init:CrashLoopBackOff`.
const FAULTS: [&str; 7] = ["Err", "BackOff", "Fail", "OOMKilled", "Unknown", "ExitCode", "Signal"];

/// Colours what `diff -u` prints of two folders, as git does.
pub fn differences(text: &str) -> String {
    let mut in_header = true;
    let coloured = text.lines().map(|line| {
        // A file's `---` and `+++` stand between its `diff` and its first `@@`.
        in_header = line.starts_with("diff ") || in_header && !line.starts_with("@@");
        let colour = match line.chars().next() {
            _ if in_header => Some(BOLD),
            Some('@') => Some(CYAN),
            Some('-') => Some(RED),
            Some('+') => Some(GREEN),
            _ => None,
        };
        paint(colour, line) + "\n"
    });
    coloured.collect()
}

fn paint(colour: Option<&str>, text: &str) -> String {
    colour.map_or_else(|| text.to_owned(), |colour| format!("{colour}{text}{PLAIN}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(text: &str) -> String {
        let names = [(RED, "<red>"), (GREEN, "<green>"), (YELLOW, "<yellow>"), (CYAN, "<cyan>")];
        let names = names.into_iter().chain([(BOLD, "<bold>"), (PLAIN, "</>")]);
        names.fold(text.to_owned(), |text, (code, name)| text.replace(code, name))
    }

    #[test]
    fn only_the_status_is_coloured() {
        let header = ["NAME", "STATUS", "NOTE"];
        let rows = [
            ["Running", "Running", "Error"],
            ["é", "Init:1/2", ""],
            ["c", "Init:ErrImagePull", "x"],
            ["d", "Ready,SchedulingDisabled", "x"],
            ["e", "Completed", "x"],
        ];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        let expected = "\
NAME      STATUS                     NOTE
Running   <green>Running</>                    Error
é         <yellow>Init:1/2</>                   \n\
c         <red>Init:ErrImagePull</>          x
d         <green>Ready</>,<yellow>SchedulingDisabled</>   x
e         Completed                  x
";
        let table = crate::table::layout(&header, &rows, true);
        assert_eq!(named(&statuses(&table, &header.map(str::to_owned), &rows)), expected);
        assert_eq!(statuses(&table, &["NAME".to_owned()], &rows), table);
    }

    #[test]
    fn a_removed_line_is_no_header() {
        let text =
            "diff -u a b\n--- a\n+++ b\n@@ -1 +1 @@\n same\n--- old\n+new\ndiff -u c d\n--- c\n";
        let expected = "<bold>diff -u a b</>\n<bold>--- a</>\n<bold>+++ b</>\n<cyan>@@ -1 +1 @@</>\n same\n\
            <red>--- old</>\n<green>+new</>\n<bold>diff -u c d</>\n<bold>--- c</>\n";
        assert_eq!(named(&differences(text)), expected);
    }
}
