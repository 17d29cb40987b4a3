//! Watches, caught panics and metric series.

use crate::soak::judge::{EXACT, Limit, Sample};
use crate::soak::lab::Lab;
use crate::soak::objects::{NAME_PREFIX, NODES};

const NODE_PAGES: [&str; 7] =
    ["", "/cadvisor", "/probes", "/resource", "/services", "/ingress", "/parts"];
/// A series appears with the first request that has its verb, status code or result.
const SERIES: Limit = Limit::Plateau { slack: 100 };

pub fn count(sample: &mut Sample, lab: &Lab) -> Result<(), String> {
    for server in lab.servers() {
        let page = lab.api_of(server).text("/metrics")?;
        for (series, value) in series(&page) {
            if let Some(labels) = series.strip_prefix("skiff_apiserver_watchers") {
                // The sum, because clients move between the servers.
                sample.add(&format!("servers: watches {labels}"), EXACT, value);
            }
        }
        let owner = format!("{}: API server", server.name);
        count_page(sample, &owner, &page, lab.is_steady(server));
    }
    for node in lab.nodes().filter(|node| node.runs_pods()) {
        for path in NODE_PAGES {
            let page = lab.api.text(&format!("{NODES}/{}/proxy/metrics{path}", node.name))?;
            let owner = format!("{}: /metrics{path}", node.name);
            count_page(sample, &owner, &page, lab.is_steady(node));
        }
    }
    Ok(())
}

fn count_page(sample: &mut Sample, owner: &str, page: &str, is_steady: bool) {
    for (series, value) in series(page) {
        if series == "skiff_panics_total" {
            sample.add(&format!("{owner} panics"), Limit::Bound(0), value);
        }
        if series.contains(NAME_PREFIX) {
            let name = format!("{owner} series of deleted objects");
            sample.add_item(&name, Limit::Bound(0), series).includes_records = true;
        } else if is_steady && !series.contains("_bucket{") {
            sample.add_item(&format!("{owner} series"), SERIES, series).includes_records = true;
        }
    }
}

/// The name with the labels, and the value.
fn series(page: &str) -> impl Iterator<Item = (&str, u64)> {
    page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        Some((series, value.parse::<f64>().ok()? as u64))
    })
}
