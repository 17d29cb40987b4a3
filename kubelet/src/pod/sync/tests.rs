use serde_json::json;

use super::Step::*;
use super::*;
use crate::pod::plan::tests::{NOW, at, exited, pod, running, sandbox};
use crate::pod::termination::{EVICTED, StopReason};

const IDLE: [Step; 3] = [WatchReferences, ReportStatus, Sleep(None)];

fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}

/// Plans for a running pod at rest, after `change`.
#[track_caller]
fn check(change: impl FnOnce(&mut Input<'static>), expected: &[Step]) {
    let pod = leak(pod(json!({"containers": [{"name": "a", "image": "i"}]})));
    let mut input = Input {
        runtime: plan::Input {
            pod,
            sandboxes: leak([sandbox(0, Phase::Running)]),
            containers: leak([running("a", 0)]),
            history: leak(Default::default()),
            probes: leak(Default::default()),
            retries: leak(BTreeMap::new()),
            ended: false,
            out_of_range: false,
            begun: Some(at(NOW - 100)),
            now: at(NOW),
        },
        desired: pod,
        finished: false,
        awaits_unprepare: false,
        has_exit_record: false,
        admission: AdmissionStage::Done,
        stop: None,
        resize: leak(Resize::default()),
        protected_images: leak(["i".to_owned()]),
        volumes: VolumeStage::Current,
        volume_refresh: None,
        waiting: leak(BTreeMap::new()),
        reported_back_offs: leak(BTreeMap::new()),
    };
    change(&mut input);
    assert_eq!(plan(&input), expected);
}

fn stop(reason: StopReason) -> Option<&'static StopRequest> {
    Some(leak(StopRequest { reason, grace: Duration::ZERO }))
}

fn finish(input: &mut Input<'static>) {
    (input.finished, input.runtime.ended, input.protected_images) = (true, true, &[]);
    input.runtime.sandboxes = leak([sandbox(0, Phase::Exited)]);
    input.runtime.containers = leak([exited("a", 0, 137, 1, 10)]);
    input.volumes = VolumeStage::Released;
}

#[test]
fn nothing_precedes_admission() {
    check(|_| {}, &IDLE);
    check(
        |i| (i.admission, i.runtime.begun, i.runtime.sandboxes) = (AdmissionStage::New, None, &[]),
        &[Admit],
    );
    check(|i| (i.admission, i.runtime.begun) = (AdmissionStage::New, None), &[Adopt]);
    check(|i| (i.admission, i.runtime.sandboxes) = (AdmissionStage::New, &[]), &[Adopt]);
    check(|i| i.admission = AdmissionStage::NeedsDevices, &[AllocateDevices]);
    check(
        |i| {
            finish(i);
            i.admission = AdmissionStage::New
        },
        &[ReportStatus, Release],
    );
}

#[test]
fn an_evicted_pod_fails_stops_and_frees_its_disk() {
    let evicted = stop(StopReason::Evicted("full".into()));
    check(|i| i.stop = evicted, &[Fail(Waiting::new(EVICTED, "full"))]);
    let kill = Run(vec![Action::KillPod { why: KillPod::Finished }]);
    check(|i| (i.stop, i.runtime.ended) = (evicted, true), &[ReleaseImages, ReportStatus, kill]);
    check(
        |i| {
            finish(i);
            (i.stop, i.volumes) = (evicted, VolumeStage::Stale)
        },
        &[ReportStatus, Release],
    );
}

#[test]
fn a_finished_pod_is_released_once_its_sandbox_has_stopped() {
    check(finish, &[ReportStatus, Release]);
    check(
        |i| {
            finish(i);
            i.runtime.sandboxes = leak([sandbox(0, Phase::Running)])
        },
        &[ReportStatus, Run(vec![Action::KillPod { why: KillPod::Finished }])],
    );
    // Some of its containers may be gone, so the status is not computed again.
    check(|i| i.has_exit_record = true, &[Release]);
}

#[test]
fn a_finished_static_pod_releases_only_its_volumes() {
    let mut pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    pod.metadata.uid = "0".repeat(crate::pod::source::UID_LENGTH);
    pod.metadata.annotations.insert(crate::pod::source::SOURCE.into(), "file".into());
    check(
        |i| {
            finish(i);
            (i.runtime.pod, i.volumes) = (leak(pod), VolumeStage::Current)
        },
        &[ReportStatus, ReleaseVolumes, Sleep(None)],
    );
}

#[test]
fn a_shutdown_keeps_the_logs_and_waits_for_the_api() {
    check(
        |i| {
            finish(i);
            i.stop = stop(StopReason::NodeShutdown)
        },
        &[ReportStatus, FlushStatus, ConfirmStop, Sleep(None)],
    );
}

#[test]
fn disk_reclaim_does_not_stop_a_running_pod() {
    check(|i| i.stop = stop(StopReason::DiskReclaim), &IDLE);
}

#[test]
fn a_pod_expires_at_its_deadline() {
    let pod = leak(pod(json!({"activeDeadlineSeconds": 100, "containers": [{"name": "a"}]})));
    check(|i| i.runtime.pod = pod, &[Expire]);
}

#[test]
fn a_resize_is_reserved_cancelled_or_finished() {
    let larger =
        pod(json!({"containers": [{"name": "a", "resources": {"requests": {"cpu": "1"}}}]}));
    check(|i| i.desired = leak(larger), &[&[ReserveResize], &IDLE[..]].concat());
    let pending = Resize { pending: Some(Waiting::new("Deferred", "")), ..Resize::default() };
    check(|i| i.resize = leak(pending), &[&[CancelResize], &IDLE[..]].concat());
    let granted = Resize { granted: true, ..Resize::default() };
    check(
        |i| i.resize = leak(granted),
        &[WatchReferences, ReportStatus, FinishResize, Sleep(None)],
    );
}

#[test]
fn images_and_volumes_follow_the_pod() {
    check(
        |i| i.protected_images = leak(["old".to_owned()]),
        &[&[ProtectImages], &IDLE[..]].concat(),
    );
    for stage in [VolumeStage::Stale, VolumeStage::Unknown] {
        check(|i| i.volumes = stage, &[WatchReferences, RefreshVolumes, ReportStatus, Sleep(None)]);
    }
    let renewal = Some(at(NOW + 60));
    check(|i| i.volume_refresh = renewal, &[WatchReferences, ReportStatus, Sleep(renewal)]);
    check(
        |i| {
            finish(i);
            i.volume_refresh = renewal
        },
        &[ReportStatus, Release],
    );
}

#[test]
fn the_status_waits_briefly_for_a_container_with_a_new_image() {
    let changed = leak(pod(json!({"containers": [{"name": "a", "image": "new"}]})));
    let stopped = |i: &mut Input<'static>, seconds_ago| {
        (i.runtime.pod, i.protected_images) = (changed, leak(["new".to_owned()]));
        i.runtime.containers = leak([exited("a", 0, 0, seconds_ago, 0)]);
    };
    let start = Run(vec![Action::Start {
        name: "a".into(),
        role: plan::Role::Main,
        attempt: 1,
        backoff: Duration::ZERO,
    }]);
    check(|i| stopped(i, 0), &[WatchReferences, start.clone()]);
    check(|i| stopped(i, 1), &[WatchReferences, ReportStatus, start]);
    let failed_pull = |i: &mut Input<'static>| {
        stopped(i, 0);
        i.runtime.retries = leak([("a".into(), at(NOW + 10))].into());
    };
    check(failed_pull, &[WatchReferences, ReportStatus, Sleep(Some(at(NOW + 10)))]);

    let old = || exited("a", 0, 0, 0, 0);
    let created = ContainerState { phase: Phase::Created, ..running("a", 1) };
    assert_eq!(status_delay(changed, &[old(), created], at(NOW)), Some(at(NOW + 1)));
    assert_eq!(status_delay(changed, &[old(), running("a", 1)], at(NOW)), None);
    assert_eq!(status_delay(changed, &[old()], at(NOW - 60)), None, "the clock was set back");
    let unchanged = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    assert_eq!(status_delay(&unchanged, &[old()], at(NOW)), None, "a crash");
}

#[test]
fn each_back_off_is_reported_once() {
    let (crashed, sleep) = (leak([exited("a", 3, 1, 4, 10)]), Sleep(Some(at(NOW + 6))));
    let report = ReportBackOff { name: "a".into(), attempt: 3 };
    check(
        |i| i.runtime.containers = crashed,
        &[WatchReferences, ReportStatus, report, sleep.clone()],
    );
    let reported = leak(BTreeMap::from([("a".into(), 3)]));
    check(
        |i| (i.runtime.containers, i.reported_back_offs) = (crashed, reported),
        &[WatchReferences, ReportStatus, sleep],
    );
    let failed_pull = |i: &mut Input<'static>| {
        i.runtime.containers = &[];
        i.runtime.retries = leak([("a".into(), at(NOW + 10))].into());
        i.waiting = leak([("a".into(), Waiting::new("ErrImagePull", ""))].into());
    };
    check(
        failed_pull,
        &[
            WatchReferences,
            ReportStatus,
            BackOffPull { name: "a".into() },
            Sleep(Some(at(NOW + 2))),
        ],
    );
}
