//! containerd runs the configured decoder for large gzip layers, and uses its own if that fails.

use std::os::unix::fs::PermissionsExt;

use skiff_kubelet::ports::{Phase, Runtime};
use skiff_kubelet::runtime::supervisor::{Config, Supervisor};

use crate::support::{Host, archive};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_is_complete_whatever_the_decoder_does() {
    let mut host = Host::start().await;
    let (decoder, calls) = (host.dir.join("decoder"), host.dir.join("decoder.calls"));
    host.supervisor.take().expect("a supervisor").stop().await;
    let config =
        Config { layer_decoder: Some(decoder.clone()), ..Host::supervisor_config(&host.dir) };
    host.supervisor = Some(Supervisor::start(config).await.expect("starts"));
    host.connect_again().await;
    for (name, command) in [
        ("missing", None),
        ("correct", Some("gzip -d")),
        ("truncated", Some("gzip -d | head -c 100000")),
        ("wrong", Some("tar -c --transform=s/.*/stray/ $0")),
    ] {
        if let Some(command) = command {
            let script = format!("#!/bin/sh\necho {name} >>$0.calls\n{command}\n");
            std::fs::write(&decoder, script).expect("a file");
            std::fs::set_permissions(&decoder, PermissionsExt::from_mode(0o755)).expect("a file");
        }
        let tar = host.dir.join("image.tar");
        archive::write_oci(&tar, &format!("test.example/{name}:1"), &archive::busybox_with(name));
        host.image = host.runtime.import(&tar).await.expect(name).remove(0);
        let check = format!("grep {name} /etc/base && test ! -e /stray");
        let (_, id) = host.run(name, &["sh", "-c", &check]).await;
        assert_eq!(host.wait_for(name, &id, Phase::Exited).await.exit_code, Some(0), "{name}");
    }
    // Each image also has a small layer.
    assert_eq!(std::fs::read_to_string(calls).expect("calls"), "correct\ntruncated\nwrong\n");
}
