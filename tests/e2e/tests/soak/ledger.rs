//! Writes through every server during faults, and checks that no acknowledged write is lost.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use serde_json::json;
use skiff_e2e::eventually;

use super::DEADLINE;
use super::api::Api;
use super::lab::Lab;
use super::objects::{self, CONFIG_MAPS};

const APP: &str = "ledger";
const PAUSE: Duration = Duration::from_millis(300);

/// A write without a response may or may not have happened, so it is in neither list.
#[derive(Default)]
struct Acknowledged {
    created: Vec<String>,
    deleted: Vec<String>,
}

/// `faults` must end with servers that work. Returns the number of acknowledged writes.
pub fn write_during(lab: &Lab, faults: impl FnOnce()) -> usize {
    let mut all = Acknowledged::default();
    std::thread::scope(|scope| {
        let start = |server| {
            let (stop, stopped) = mpsc::channel();
            (stop, scope.spawn(move || write(lab, &lab.api_of(server), &stopped)))
        };
        let writers: Vec<_> = lab.servers().map(start).collect();
        faults();
        for (stop, writer) in writers {
            drop(stop);
            let written = writer.join().expect("the writer ends");
            all.created.extend(written.created);
            all.deleted.extend(written.deleted);
        }
    });

    let path = objects::of_app(CONFIG_MAPS, APP);
    for server in lab.servers() {
        let stored = eventually("the ledger", DEADLINE, || lab.api_of(server).list(&path));
        let stored: BTreeSet<_> = stored.iter().map(objects::name).collect();
        let missing = all.created.iter().filter(|name| !stored.contains(name.as_str()));
        let returned = all.deleted.iter().filter(|name| stored.contains(name.as_str()));
        let lost: Vec<_> = missing.chain(returned).collect();
        assert!(lost.is_empty(), "{} lost the acknowledged writes of {lost:?}", server.name);
    }
    lab.api.delete(&path);
    assert!(!all.created.is_empty(), "no write was acknowledged");
    all.created.len() + 2 * all.deleted.len()
}

fn write(lab: &Lab, api: &Api, stopped: &Receiver<()>) -> Acknowledged {
    let mut written = Acknowledged::default();
    loop {
        let name = lab.new_name(APP);
        let object = json!({"metadata": objects::metadata(&name, APP)});
        if api.send("POST", CONFIG_MAPS, Some(&object)).is_ok_and(|response| response.code == 201) {
            if written.created.len() <= written.deleted.len() {
                written.created.push(name);
            } else {
                let response = api.send("DELETE", &format!("{CONFIG_MAPS}/{name}"), None);
                if response.is_ok_and(|response| response.code == 200) {
                    written.deleted.push(name);
                }
            }
        }
        if stopped.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
            return written;
        }
    }
}
