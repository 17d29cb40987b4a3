//! A story as a picture: three lanes, client, node and pods, and in them the way from box to box. Pure.
//!
//! ```text
//! CLIENT            NODE node-1                        PODS
//! [Pod x] ────────▶ [nftables: to 10.42.0.5:8080    ]  ┌▶ [web-1 10.42.0.5:8080]
//!                   │ decided by Service web, ...      │
//!                   ▼                                  │
//!                   [NetworkPolicies: allowed]         │
//!                   ▼                                  │
//!                   [Routes: dev skiff0] ──────────────┴▶ [web-2 10.42.1.6:8080]
//! ```

use std::fmt::Write;

use super::story::{End, Hop, Story};

const WIDTH: usize = 1180;
const MARGIN: usize = 24;
/// Between two boxes of the node, and between two pods.
const GAP: usize = 28;
const END_GAP: usize = 14;
const LANE_HEAD: usize = 34;
const PADDING: usize = 14;
/// Left edge and width of each lane.
const CLIENT: (usize, usize) = (MARGIN, 264);
const NODE: (usize, usize) = (320, 504);
const PODS: (usize, usize) = (860, 296);
/// Room between a lane's edge and its boxes.
const INSET: usize = 12;
const MOST_RULES: usize = 3;
const MOST_ENDS: usize = 6;

/// How a line looks: its height, and the width of a character on average, in tenths.
#[derive(Clone, Copy, PartialEq)]
enum Style {
    Title,
    Plain,
    /// An object that decides what happens.
    Decides,
    Small,
    Code,
}

impl Style {
    fn class(self) -> &'static str {
        match self {
            Style::Title => "t",
            Style::Plain => "p",
            Style::Decides => "d",
            Style::Small => "s",
            Style::Code => "c",
        }
    }

    fn measure(self) -> (usize, usize) {
        match self {
            Style::Title => (20, 79),
            Style::Plain => (18, 67),
            Style::Decides => (17, 60),
            Style::Small => (16, 62),
            Style::Code => (15, 64),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Passed,
    /// The way ends here.
    Broken,
    /// It ends before.
    Unreached,
}

/// A box with lines of text.
struct Stop {
    lines: Vec<(Style, String)>,
    state: State,
}

impl Stop {
    fn new(title: &str, width: usize, passes: bool) -> Stop {
        let state = if passes { State::Passed } else { State::Broken };
        let mut stop = Stop { lines: Vec::new(), state };
        stop.add(Style::Title, title, width);
        stop
    }

    /// Wraps it to the box's width; of code there is one line, which may be cut.
    fn add(&mut self, style: Style, text: &str, width: usize) {
        let most = (width - 2 * PADDING) * 10 / style.measure().1;
        match style {
            Style::Code => self.lines.push((style, cut(text, most))),
            _ => self.lines.extend(wrap(text, most).into_iter().map(|line| (style, line))),
        }
    }

    fn height(&self) -> usize {
        let lines = self.lines.iter().map(|(style, _)| style.measure().0);
        lines.sum::<usize>() + PADDING + 4
    }
}

pub fn render(story: &Story) -> String {
    let mut picture = Picture::default();
    let top = picture.head(story);
    let first = top + LANE_HEAD + INSET;
    let client = client(story);
    picture.stop(&client, (CLIENT.0 + INSET, first, CLIENT.1 - 2 * INSET));

    let stops = node_stops(&story.hops, NODE.1 - 2 * INSET);
    let mut next = first;
    for (number, stop) in stops.iter().enumerate() {
        if let Some(above) = number.checked_sub(1).map(|above| &stops[above]) {
            picture.down(NODE.0 + 60, next - GAP, next, above.state);
        }
        picture.stop(stop, (NODE.0 + INSET, next, NODE.1 - 2 * INSET));
        next += stop.height() + GAP;
    }
    if !stops.is_empty() {
        let at = first + 24;
        picture.right((CLIENT.0 + CLIENT.1 - INSET, at), (NODE.0 + INSET, at), true);
    }
    let mut bottom = (next - GAP).max(first + client.height());

    // Beside the last box of the node, from where the way leads on.
    let leaves = stops.last().map_or(first + 24, |stop| next - GAP - stop.height() / 2);
    let is_stopped = stops.iter().any(|stop| stop.state != State::Passed);
    let unready = story.hops.iter().any(|hop| hop.stage == "endpoints" && !hop.passes);
    let ends: Vec<Stop> = story.ends.iter().take(MOST_ENDS).map(end).collect();
    let all: usize = ends.iter().map(|end| end.height() + END_GAP).sum();
    let mut next = (leaves + 24).saturating_sub(all).max(first);
    for mut stop in ends {
        if !is_stopped {
            let (from, to) = ((NODE.0 + NODE.1 - INSET, leaves), (PODS.0 + INSET, next + 22));
            picture.right(from, to, stop.state == State::Passed);
        } else if !unready {
            stop.state = State::Unreached;
        }
        picture.stop(&stop, (PODS.0 + INSET, next, PODS.1 - 2 * INSET));
        next += stop.height() + END_GAP;
    }
    bottom = bottom.max(next.saturating_sub(END_GAP)) + INSET;
    let node = story.hops.iter().find_map(|hop| hop.node.as_deref());
    let node = node.map_or_else(|| "NODE".to_owned(), |node| format!("NODE {node}"));
    for ((x, width), name) in [(CLIENT, "CLIENT"), (NODE, &*node), (PODS, "PODS")] {
        picture.lane(x, width, (top, bottom), name);
    }
    if let Some(probe) = story.hops.iter().find(|hop| hop.stage == "probe") {
        bottom = picture.probe(probe, bottom + GAP);
    }
    picture.finish(bottom + MARGIN)
}

fn client(story: &Story) -> Stop {
    let width = CLIENT.1 - 2 * INSET;
    let names = story.hops.iter().filter(|hop| hop.stage == "name");
    let passes = names.clone().next_back().is_none_or(|name| name.passes || story.hops.len() > 1);
    let mut stop = Stop::new(&story.from, width, passes);
    stop.add(Style::Plain, &format!("connects to {}", story.to), width);
    for name in names {
        stop.add(Style::Small, &format!("{}: {}", name.object, name.says), width);
    }
    stop
}

/// What happens on the node. A Service and its EndpointSlices are no places: they decide what the next one does.
fn node_stops(hops: &[Hop], width: usize) -> Vec<Stop> {
    let mut stops = Vec::new();
    let mut deciding: Vec<&Hop> = Vec::new();
    for hop in hops {
        match hop.stage {
            "name" | "pods" | "pod" | "container" | "probe" => {}
            "service" | "endpoints" | "certificate" if hop.passes => deciding.push(hop),
            _ => {
                let takes = matches!(
                    hop.stage,
                    "rules" | "ingress" | "gateway-route" | "endpoints" | "service"
                );
                if !takes && !deciding.is_empty() {
                    stops.push(choice(std::mem::take(&mut deciding), width));
                }
                stops.push(stop(hop, std::mem::take(&mut deciding), width));
            }
        }
    }
    if !deciding.is_empty() {
        stops.push(choice(deciding, width));
    }
    let behind = stops.iter_mut().skip_while(|stop| stop.state == State::Passed).skip(1);
    behind.for_each(|stop| stop.state = State::Unreached);
    stops
}

/// Somebody on the node chooses an endpoint by itself, as the ingress does.
fn choice(deciding: Vec<&Hop>, width: usize) -> Stop {
    let says = deciding.last().map_or("", |hop| &hop.says);
    let mut stop = Stop::new("Endpoint selection", width, true);
    stop.add(Style::Plain, says, width);
    decided(&mut stop, &deciding, width);
    stop
}

fn stop(hop: &Hop, deciding: Vec<&Hop>, width: usize) -> Stop {
    let title = match hop.stage {
        "rules" => "Service rules in the kernel",
        "listener" => "Listener",
        _ => &hop.object,
    };
    let mut stop = Stop::new(title, width, hop.passes);
    stop.add(Style::Plain, &hop.says, width);
    decided(&mut stop, &deciding, width);
    // The elements that rules have found say more than the rules.
    let found = hop.details.iter().filter_map(|detail| {
        let (rule, element) = detail.split_once("  { ")?;
        Some(format!("{} {{ {element}", rule.rsplit_once('@')?.1))
    });
    let found: Vec<String> = found.collect();
    let code = if found.is_empty() { &hop.details } else { &found };
    let style = if hop.stage == "rules" { Style::Code } else { Style::Small };
    code.iter().take(MOST_RULES).for_each(|line| stop.add(style, line, width));
    stop
}

fn decided(stop: &mut Stop, deciding: &[&Hop], width: usize) {
    for hop in deciding {
        stop.add(Style::Decides, &format!("decided by {}: {}", hop.object, hop.says), width);
    }
}

fn end(end: &End) -> Stop {
    let width = PODS.1 - 2 * INSET;
    let mut stop = Stop::new(&end.name, width, end.reached);
    let node = if end.node.is_empty() { String::new() } else { format!(" on node {}", end.node) };
    stop.add(Style::Plain, &format!("{}{node}", end.address), width);
    if !end.why.is_empty() {
        stop.add(Style::Small, &end.why, width);
    }
    stop
}

#[derive(Default)]
struct Picture {
    /// Behind everything.
    lanes: String,
    body: String,
}

impl Picture {
    /// Title and conclusion. Returns where the lanes begin.
    fn head(&mut self, story: &Story) -> usize {
        self.text(MARGIN, 40, "h", &format!("{} → {}", story.from, story.to));
        let (class, mark) = if story.reached { ("good", "✓") } else { ("bad", "✗") };
        let lines = wrap(&format!("{mark} {}", story.conclusion), 140);
        let height = lines.len() * 20 + 16;
        let width = WIDTH - 2 * MARGIN;
        let _ = writeln!(
            self.body,
            r#"<rect class="{class}" x="{MARGIN}" y="56" width="{width}" height="{height}" rx="8"/>"#
        );
        for (number, line) in lines.iter().enumerate() {
            self.text(MARGIN + PADDING, 78 + number * 20, &format!("v {class}"), line);
        }
        56 + height + 18
    }

    fn lane(&mut self, x: usize, width: usize, (top, bottom): (usize, usize), name: &str) {
        let height = bottom - top;
        let _ = writeln!(
            self.lanes,
            r#"<rect class="lane" x="{x}" y="{top}" width="{width}" height="{height}" rx="10"/>"#
        );
        self.text(x + INSET, top + 24, "l", name);
    }

    fn stop(&mut self, stop: &Stop, (x, y, width): (usize, usize, usize)) {
        let class = match stop.state {
            State::Passed => "box",
            State::Broken => "box stop",
            State::Unreached => "box idle",
        };
        let height = stop.height();
        let _ = writeln!(
            self.body,
            r#"<rect class="{class}" x="{x}" y="{y}" width="{width}" height="{height}" rx="7"/>"#
        );
        let mut below = y + 6;
        for (style, line) in &stop.lines {
            below += style.measure().0;
            let pale = if stop.state == State::Unreached { " pale" } else { "" };
            self.text(x + PADDING, below, &format!("{}{pale}", style.class()), line);
        }
    }

    /// From one box to the one below it, unless the way has ended before.
    fn down(&mut self, x: usize, from: usize, to: usize, above: State) {
        let (class, end) = match above {
            State::Passed => ("way", to - 2),
            State::Broken => ("way lost", from + (to - from) / 2 + 4),
            State::Unreached => return,
        };
        let _ = writeln!(self.body, r#"<path class="{class}" d="M{x} {from}V{end}"/>"#);
    }

    /// Across the room between two lanes.
    fn right(&mut self, from: (usize, usize), to: (usize, usize), arrives: bool) {
        let class = if arrives { "way" } else { "way lost" };
        let (middle, end) = (to.0 - 32, to.0 - 2);
        let _ = writeln!(
            self.body,
            r#"<path class="{class}" d="M{} {}H{middle}V{}H{end}"/>"#,
            from.0, from.1, to.1
        );
    }

    /// Below the lanes: what the kernel did with a real packet. Returns where it ends.
    fn probe(&mut self, probe: &Hop, y: usize) -> usize {
        let width = WIDTH - 2 * MARGIN;
        let mut stop = Stop::new("Live probe", width, probe.passes);
        stop.add(Style::Plain, &probe.says, width);
        probe.details.iter().for_each(|line| stop.add(Style::Code, line, width));
        self.stop(&stop, (MARGIN, y, width));
        y + stop.height()
    }

    fn text(&mut self, x: usize, y: usize, class: &str, words: &str) {
        let safe = words.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        let _ = writeln!(self.body, r#"<text class="{class}" x="{x}" y="{y}">{safe}</text>"#);
    }

    fn finish(self, height: usize) -> String {
        let Picture { lanes, body } = self;
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}" font-family="Helvetica, Arial, 'Liberation Sans', sans-serif">
<style>{STYLE}</style>
<defs>
<marker id="tip" viewBox="0 0 10 10" refX="9" refY="5" markerWidth="7" markerHeight="7" orient="auto"><path d="M0 0L10 5L0 10z" fill="#475569"/></marker>
<marker id="lost" viewBox="0 0 10 10" refX="9" refY="5" markerWidth="8" markerHeight="8" orient="auto"><path d="M1 1L9 9M9 1L1 9" stroke="#c62828" stroke-width="2.4"/></marker>
</defs>
<rect width="100%" height="100%" fill="#fff"/>
{lanes}{body}</svg>
"##
        )
    }
}

const STYLE: &str = "text{fill:#1e293b;white-space:pre}.h{font-size:23px;font-weight:bold}\
    .v{font-size:15px;font-weight:bold}text.good{fill:#14532d}text.bad{fill:#8b1a1a}\
    rect.good{fill:#dcfce7}rect.bad{fill:#fde3e1}\
    .l{font-size:12px;font-weight:bold;letter-spacing:1px;fill:#64748b}.lane{fill:#f1f5f9}\
    .t{font-size:15px;font-weight:bold}.p{font-size:13.5px}.s{font-size:12px;fill:#52606d}\
    .c{font-size:10.5px;font-family:'DejaVu Sans Mono',Menlo,Consolas,monospace;fill:#52606d}\
    .d{font-size:12.5px;fill:#1d4ed8}\
    .box{fill:#fff;stroke:#94a3b8;stroke-width:1.2}.stop{fill:#fff1f0;stroke:#c62828;stroke-width:2.4}\
    .idle{fill:#f8fafc;stroke:#cbd5e1;stroke-dasharray:5 4}.pale{fill:#94a3b8}\
    .way{fill:none;stroke:#475569;stroke-width:2;marker-end:url(#tip)}\
    .lost{stroke:#c62828;stroke-dasharray:5 4;marker-end:url(#lost)}";

/// Breaks a text between words; what has none that fits is cut.
fn wrap(text: &str, most: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let word = cut(word, most);
        let last = lines.len() - 1;
        let line = &mut lines[last];
        if line.is_empty() {
            *line = word;
        } else if line.chars().count() + 1 + word.chars().count() <= most {
            line.push(' ');
            line.push_str(&word);
        } else {
            lines.push(word);
        }
    }
    lines
}

fn cut(text: &str, most: usize) -> String {
    if text.chars().count() <= most {
        return text.to_owned();
    }
    text.chars().take(most.saturating_sub(1)).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hop(stage: &'static str, object: &str, says: &str) -> Hop {
        Hop::new(stage, object, says)
    }

    #[test]
    fn what_others_wrote_stays_text() {
        let mut story = Story { from: "a".into(), to: "<script>".into(), ..Story::default() };
        story.push(hop("service", "Service & co", &"x".repeat(500)));
        story.fail("It ends");
        let svg = render(&story);
        assert!(svg.contains("&lt;script&gt;") && svg.contains("Service &amp; co"));
        assert!(!svg.contains("<script") && !svg.contains(&"x".repeat(200)));
    }

    #[test]
    fn objects_decide_and_kernels_do() {
        let hops = [
            hop("service", "Service web", "10.43.0.10:80"),
            hop("endpoints", "EndpointSlices of web", "1 of 1"),
            Hop::on_node("rules", "n1", "nftables: to 10.42.0.5:8080"),
            hop("route", "Routes", "through skiff0"),
            hop("pods", "Pods", "listens"),
        ];
        let titles = |hops: &[Hop]| -> Vec<String> {
            let stops = node_stops(hops, 500);
            stops.iter().map(|stop| stop.lines[0].1.clone()).collect()
        };
        assert_eq!(titles(&hops), ["Service rules in the kernel", "Routes"]);
        // The ingress sends to pods by itself.
        let direct = [hops[0].clone(), hops[1].clone(), hops[3].clone()];
        assert_eq!(titles(&direct), ["Endpoint selection", "Routes"]);
        let broken = [hops[0].clone(), hops[1].clone().passing(false)];
        assert_eq!(titles(&broken), ["EndpointSlices of web"]);
    }

    #[test]
    fn a_way_that_ends_has_a_red_box_and_no_arrow_behind_it() {
        let mut story =
            Story { from: "Pod x".into(), to: "Service web".into(), ..Story::default() };
        story.push(hop("service", "Service web", "10.43.0.10:80"));
        story.push(hop("endpoints", "EndpointSlices of web", "0 of 1"));
        story.fail("Nobody is ready");
        story.ends = vec![End { name: "web-1".into(), ..End::default() }];
        let svg = render(&story);
        assert_eq!(svg.matches(r#"class="box stop""#).count(), 2, "{svg}");
        assert_eq!(svg.matches(r#"class="way"#).count(), 1, "{svg}");
    }

    #[test]
    fn lines_break_between_words() {
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("a very-long-word", 6), ["a", "very-…"]);
    }
}
