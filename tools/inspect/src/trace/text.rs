//! A story as text, with colours on a terminal. Pure.

use super::story::Story;
use crate::tabs::escape;

const GREEN: &str = "\x1b[32m";
const RED: &str = "\x1b[31m";
const BOLD: &str = "\x1b[1m";
const DIM: &str = "\x1b[2m";
const PLAIN: &str = "\x1b[0m";

pub fn render(story: &Story, coloured: bool) -> String {
    let paint = |colour: &str, text: &str| match coloured {
        true => format!("{colour}{}{PLAIN}", escape(text)),
        false => escape(text),
    };
    let width = story.hops.iter().map(|hop| hop.object.chars().count()).max().unwrap_or(0);
    let mut out = format!("{} -> {}\n", paint(BOLD, &story.from), paint(BOLD, &story.to));
    for hop in &story.hops {
        let mark = match (hop.unreached, hop.passes) {
            (true, _) => paint(DIM, "-"),
            (_, true) => paint(GREEN, "o"),
            _ => paint(RED, "x"),
        };
        let padding = " ".repeat(width - hop.object.chars().count());
        out += &format!("{mark} {}{padding}  {}\n", paint(BOLD, &hop.object), escape(&hop.says));
        for line in &hop.details {
            out += &format!("{} {}\n", paint(DIM, "|"), paint(DIM, &format!("  {line}")));
        }
    }
    let colour = if story.reached { GREEN } else { RED };
    out + &paint(colour, &format!("{}.", story.conclusion)) + "\n"
}

#[cfg(test)]
mod tests {
    use super::super::story::Hop;
    use super::*;

    #[test]
    fn one_line_a_stage_and_a_sentence_at_the_end() {
        let mut story =
            Story { from: "Pod x".into(), to: "Service web".into(), ..Story::default() };
        story.push(Hop::new("service", "Service web", "10.43.0.10:80"));
        story.push(
            Hop::new("endpoints", "EndpointSlices of web", "traffic goes to 0 of 1 endpoint")
                .with(["web-1  is not ready".to_owned()]),
        );
        story.fail("Service web has no ready endpoint");
        assert_eq!(
            render(&story, false),
            "Pod x -> Service web\n\
             o Service web            10.43.0.10:80\n\
             x EndpointSlices of web  traffic goes to 0 of 1 endpoint\n\
             |   web-1  is not ready\n\
             Service web has no ready endpoint.\n"
        );
        assert!(render(&story, true).contains("\x1b[31mx\x1b[0m"));
    }
}
