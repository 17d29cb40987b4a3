//! How many pods one metric asks for. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use skiff_proto::Quantity;
use skiff_proto::model::{Pod, is_terminal_phase};
use skiff_proto::quota::peak;

/// A new pod works to start, not for its clients; so long its processor time may not count.
const CPU_INITIALIZATION: Duration = Duration::from_secs(300);
/// Who is not ready by then has never been.
const INITIAL_READINESS: Duration = Duration::from_secs(30);

/// What a pod uses of a resource, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    pub value: i64,
    pub at: SystemTime,
    pub window: Duration,
}

pub type Samples = BTreeMap<String, Sample>;

/// How far the load may be from its target, as a share of it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Tolerance {
    pub down: f64,
    pub up: f64,
}

impl Default for Tolerance {
    fn default() -> Self {
        Self { down: 0.1, up: 0.1 }
    }
}

impl Tolerance {
    pub fn holds(self, ratio: f64) -> bool {
        (1.0 - self.down..=1.0 + self.up).contains(&ratio)
    }
}

/// What there should be of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Percent of what the pods ask for.
    Utilization(i32),
    /// Thousandths a pod.
    Average(i64),
}

/// What is asked of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Question<'a> {
    pub resource: &'a str,
    /// Empty: the whole pod.
    pub container: &'a str,
    pub target: Target,
    pub current: i32,
    pub tolerance: Tolerance,
    pub now: SystemTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Proposal {
    pub replicas: i32,
    /// Percent; of a utilization alone.
    pub utilization: Option<i32>,
    /// Thousandths a pod.
    pub average: i64,
}

/// What is known of the pods, by their names.
#[derive(Debug, Default, PartialEq, Eq)]
struct Groups {
    ready: usize,
    unready: BTreeSet<String>,
    missing: BTreeSet<String>,
    ignored: BTreeSet<String>,
}

pub fn propose(
    asked: &Question<'_>,
    pods: &[Pod],
    mut samples: Samples,
) -> Result<Proposal, String> {
    if pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".to_owned());
    }
    let groups = group(asked, pods, &samples);
    samples.retain(|name, _| !groups.ignored.contains(name) && !groups.unready.contains(name));
    if samples.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    let requests = match asked.target {
        Target::Utilization(_) => requests(asked, pods, &groups.ignored)?,
        Target::Average(_) => BTreeMap::new(),
    };
    let load = load(asked.target, &samples, &requests)?;
    let answer =
        |replicas| Proposal { replicas, utilization: load.utilization, average: load.average };
    let more_with_unready = !groups.unready.is_empty() && load.ratio > 1.0;
    if !more_with_unready && groups.missing.is_empty() {
        let replicas = match asked.tolerance.holds(load.ratio) {
            true => asked.current,
            false => ceil(load.ratio * groups.ready as f64),
        };
        return Ok(answer(replicas));
    }
    assume(asked, &mut samples, &groups, &requests, load.ratio, more_with_unready);
    let ratio = self::load(asked.target, &samples, &requests)?.ratio;
    // What is assumed of pods may make the change smaller, but not turn it round.
    let turned = load.ratio < 1.0 && ratio > 1.0 || load.ratio > 1.0 && ratio < 1.0;
    let replicas = ceil(ratio * samples.len() as f64);
    let against =
        ratio < 1.0 && replicas > asked.current || ratio > 1.0 && replicas < asked.current;
    let stays = asked.tolerance.holds(ratio) || turned || against;
    Ok(answer(if stays { asked.current } else { replicas }))
}

/// Pods without a measure count against the change: as fully loaded when there would be fewer, as
/// idle when there would be more.
fn assume(
    asked: &Question<'_>,
    samples: &mut Samples,
    groups: &Groups,
    requests: &BTreeMap<String, i64>,
    ratio: f64,
    more_with_unready: bool,
) {
    let sample = |value| Sample { value, at: asked.now, window: Duration::ZERO };
    for name in groups.missing.iter().filter(|_| ratio != 1.0) {
        let value = match asked.target {
            _ if ratio > 1.0 => 0,
            Target::Average(target) => target,
            Target::Utilization(target) => {
                let request = requests.get(name).copied().unwrap_or(0);
                request.saturating_mul(i64::from(target.max(100))) / 100
            }
        };
        samples.insert(name.clone(), sample(value));
    }
    if more_with_unready {
        samples.extend(groups.unready.iter().map(|name| (name.clone(), sample(0))));
    }
}

pub fn ceil(replicas: f64) -> i32 {
    // A cast keeps within the type's bounds.
    replicas.ceil() as i32
}

fn group(asked: &Question<'_>, pods: &[Pod], samples: &Samples) -> Groups {
    let mut groups = Groups::default();
    for pod in pods {
        let name = pod.metadata.name.clone();
        let phase = pod.status.phase.as_str();
        let is_over = is_terminal_phase(phase);
        if pod.metadata.deletion_timestamp.is_some() || is_over {
            groups.ignored.insert(name);
        } else if phase == "Pending" {
            groups.unready.insert(name);
        } else {
            match samples.get(&name) {
                None => drop(groups.missing.insert(name)),
                Some(sample) if asked.resource == "cpu" && !counts(pod, sample, asked.now) => {
                    groups.unready.insert(name);
                }
                Some(_) => groups.ready += 1,
            }
        }
    }
    groups
}

/// Whether a pod's processor time says something of its clients.
fn counts(pod: &Pod, sample: &Sample, now: SystemTime) -> bool {
    let ready = pod.status.conditions.iter().find(|condition| condition.type_ == "Ready");
    let (Some(ready), Some(started)) = (ready, pod.status.start_time) else { return false };
    let is_unready = ready.status == "False";
    let since = ready.last_transition_time.map_or(SystemTime::UNIX_EPOCH, |at| at.system_time());
    let started = started.system_time();
    if started + CPU_INITIALIZATION > now {
        !is_unready && sample.at >= since + sample.window
    } else {
        !is_unready || started + INITIAL_READINESS <= since
    }
}

/// What the pods ask for, in thousandths.
fn requests(
    asked: &Question<'_>,
    pods: &[Pod],
    ignored: &BTreeSet<String>,
) -> Result<BTreeMap<String, i64>, String> {
    let request = |pod: &Pod| {
        let whole = pod.spec.resources.as_ref().is_some_and(|own| !own.requests.is_empty());
        let request = match asked.container.is_empty() && whole {
            true => request_of_pod(asked.resource, pod),
            false => request_of_containers(asked, pod),
        };
        Ok((pod.metadata.name.clone(), request?))
    };
    pods.iter().filter(|pod| !ignored.contains(&pod.metadata.name)).map(request).collect()
}

fn request_of_pod(resource: &str, pod: &Pod) -> Result<i64, String> {
    let requests = peak(&pod.spec, |resources| &resources.requests);
    let request = requests.get(resource).ok_or_else(|| {
        format!("missing pod-level request for {resource} in Pod {}", pod.metadata.name)
    })?;
    let overhead = pod.spec.overhead.get(resource).map_or(0, Quantity::milli);
    Ok(request.milli().saturating_add(overhead))
}

fn request_of_containers(asked: &Question<'_>, pod: &Pod) -> Result<i64, String> {
    let (resource, name) = (asked.resource, &pod.metadata.name);
    let sidecars = pod.spec.init_containers.iter().filter(|c| c.restart_policy == "Always");
    let containers = pod.spec.containers.iter().chain(sidecars);
    let wanted = containers.filter(|c| asked.container.is_empty() || c.name == asked.container);
    let (mut sum, mut any) = (0i64, false);
    for container in wanted {
        let request = container.resources.requests.get(resource).ok_or_else(|| {
            format!("missing request for {resource} in container {} of Pod {name}", container.name)
        })?;
        (sum, any) = (sum.saturating_add(request.milli()), true);
    }
    match any {
        true => Ok(sum),
        false => Err(format!("container {} not found in Pod {name}", asked.container)),
    }
}

struct Load {
    /// Of what there is to what there should be.
    ratio: f64,
    utilization: Option<i32>,
    average: i64,
}

fn load(
    target: Target,
    samples: &Samples,
    requests: &BTreeMap<String, i64>,
) -> Result<Load, String> {
    let sum = |values: &mut dyn Iterator<Item = i64>| values.fold(0, i64::saturating_add);
    match target {
        Target::Average(target) => {
            let total = sum(&mut samples.values().map(|sample| sample.value));
            let average = total / i64::try_from(samples.len()).unwrap_or(i64::MAX).max(1);
            let ratio = average as f64 / target.max(1) as f64;
            Ok(Load { ratio, utilization: None, average })
        }
        Target::Utilization(target) => {
            let known: Vec<(i64, i64)> = samples
                .iter()
                .filter_map(|(name, sample)| Some((sample.value, *requests.get(name)?)))
                .collect();
            let used = sum(&mut known.iter().map(|(used, _)| *used));
            let asked = sum(&mut known.iter().map(|(_, asked)| *asked));
            if asked == 0 {
                return Err("no metrics returned matched known pods".to_owned());
            }
            let share = used.saturating_mul(100) / asked;
            let utilization = i32::try_from(share).unwrap_or(i32::MAX);
            let ratio = f64::from(utilization) / f64::from(target.max(1));
            let average = used / i64::try_from(known.len()).unwrap_or(i64::MAX).max(1);
            Ok(Load { ratio, utilization: Some(utilization), average })
        }
    }
}
