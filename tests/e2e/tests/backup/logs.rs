//! The log lines of a backup name the backup on the server, and the volume on the node that has it.

use skiff_e2e::machines::Machines;
use skiff_e2e::{TIMEOUT, eventually};

use super::{shell, text, wait_ready, workload};

fn details(log: &str) -> Vec<String> {
    log.lines().filter(|line| line.contains(" DEBUG ")).map(str::to_owned).collect()
}

#[test]
fn a_filter_selects_a_scheduled_backup_on_the_server_and_one_volume_on_an_agent() {
    let mut machines = Machines::start(1, &[]);
    let server = &mut machines.server;
    for name in ["chosen", "other"] {
        server.apply(&workload(name, "node-2"));
        wait_ready(server, name);
        shell(server, name, "echo data >/data/file");
    }
    let volume = server.skiff(&["get", "pvc", "chosen", "-o", "jsonpath={.spec.volumeName}"]);
    let volume = volume.trim();

    let agent = &mut machines.agents[0];
    agent.stop();
    agent.env.push(("RUST_LOG".into(), format!("[volumes{{object={volume}}}]=debug")));
    agent.start();

    server.stop_server();
    let directory = text(&server.path("backups"));
    server.extra.push("--backup-schedule=@every 2s".into());
    server.extra.push(format!("--backup-dir={directory}"));
    server.env.push(("RUST_LOG".into(), "[backup]=debug".into()));
    server.start_server();
    server.wait_ready();

    let backup_span = "backup{object=scheduled_";
    let server_log = eventually("the result of a scheduled backup", TIMEOUT, || {
        let log = server.log();
        let is_result = |line: &str| line.contains(" INFO ") && line.contains(backup_span);
        if log.lines().any(is_result) { Ok(log) } else { Err(log) }
    });
    let volume_span = format!(" object={volume}}}");
    for (log, span) in [(server_log, backup_span), (agent.log(), &volume_span)] {
        let details = details(&log);
        assert!(!details.is_empty(), "no line has {span}:\n{log}");
        for line in details {
            assert!(line.contains(span), "{line}");
        }
    }
}
