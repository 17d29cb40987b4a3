//! `autoscale`: makes a HorizontalPodAutoscaler for something that has a scale.

use clap::Args;
use serde_json::{Value, json};
use skiff_client::{ResourceInfo, Target};
use skiff_proto::Quantity;
use skiff_proto::resource::HORIZONTAL_POD_AUTOSCALERS;

use super::apply::Recording;
use super::files::Files;
use super::objects::Chosen;
use super::writing::Writing;
use crate::connect::{Session, explain};
use crate::out::errln;

#[derive(Debug, Args)]
pub struct Autoscale {
    /// Workload to scale, as TYPE NAME or TYPE/NAME
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    /// Minimum number of replicas
    #[arg(long, value_name = "NUMBER")]
    min: Option<i32>,
    /// Maximum number of replicas
    #[arg(long, value_name = "NUMBER")]
    max: i32,
    /// Target CPU usage per pod, as a percentage of its request (70%) or a quantity (500m)
    #[arg(long, conflicts_with = "cpu_percent", value_name = "TARGET")]
    cpu: Option<String>,
    /// Target memory usage per pod, as a percentage of its request (60%) or a quantity (200Mi)
    #[arg(long, value_name = "TARGET")]
    memory: Option<String>,
    /// Target CPU usage as a percentage. Prefer --cpu
    #[arg(long, hide = true)]
    cpu_percent: Option<i32>,
    /// Name of the autoscaler [default: the workload's name]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    recording: Recording,
    #[command(flatten)]
    writing: Writing,
}

impl Autoscale {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        if self.cpu_percent.is_some() {
            errln!(
                "Flag --cpu-percent has been deprecated, Use --cpu with percentage or resource quantity format (e.g., '70%' for utilization or '500m' for milliCPU)."
            );
        }
        let min = self.min.filter(|min| *min >= 0);
        if self.max < 1 {
            anyhow::bail!("--max=MAXPODS is required and must be at least 1, max: {}", self.max);
        }
        if min.is_some_and(|min| min > self.max) {
            anyhow::bail!(
                "--max=MAXPODS must be larger or equal to --min=MINPODS, max: {}, min: {}",
                self.max,
                min.unwrap_or_default()
            );
        }
        let writer = self.writing.writer("kubectl-autoscale")?;
        let chosen = Chosen { files: self.files.clone(), ..Chosen::default() };
        let info = session.catalog.find("horizontalpodautoscalers.autoscaling")?;
        for found in chosen.find(session, &self.resources).await? {
            if !found.info.subresources.iter().any(|name| name == "scale") {
                let kind = &found.info.kind;
                anyhow::bail!("cannot autoscale a {kind}: it has no scale subresource");
            }
            let wanted = self.object(&found.info, &found.target.name)?;
            let wanted = self.recording.of_sent(&writer, wanted)?;
            let target = Target::all(&HORIZONTAL_POD_AUTOSCALERS, &session.namespace);
            let made = writer.create(session, &target, wanted).await.map_err(explain)?;
            writer.report(info, &made, "autoscaled")?;
        }
        Ok(0)
    }

    fn object(&self, info: &ResourceInfo, of: &str) -> anyhow::Result<Value> {
        let cpu = match (&self.cpu, self.cpu_percent) {
            (None, Some(percent)) if percent > 0 => Some(format!("{percent}%")),
            (cpu, _) => cpu.clone(),
        };
        let mut metrics = Vec::new();
        for (name, unit, wanted) in [("cpu", "m", &cpu), ("memory", "Mi", &self.memory)] {
            if let Some(wanted) = wanted {
                let target = target(name, unit, wanted)?;
                let resource = json!({"name": name, "target": target});
                metrics.push(json!({"type": "Resource", "resource": resource}));
            }
        }
        let mut spec = json!({
            "scaleTargetRef":
                {"apiVersion": info.resource.api_version(), "kind": info.kind, "name": of},
            "maxReplicas": self.max,
        });
        if let Some(min) = self.min.filter(|min| *min > 0) {
            spec["minReplicas"] = min.into();
        }
        if !metrics.is_empty() {
            spec["metrics"] = metrics.into();
        }
        let name = self.name.as_deref().unwrap_or(of);
        Ok(json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": name}, "spec": spec}))
    }
}

/// A share of the request, or an amount; a number alone has the usual unit.
fn target(name: &str, unit: &str, wanted: &str) -> anyhow::Result<Value> {
    let wanted = wanted.trim();
    if let Some(percent) = wanted.strip_suffix('%') {
        let Some(percent) = percent.parse::<i32>().ok().filter(|percent| *percent >= 0) else {
            anyhow::bail!("invalid percentage value: {percent}");
        };
        return Ok(json!({"type": "Utilization", "averageUtilization": percent}));
    }
    let amount =
        if wanted.parse::<f64>().is_ok() { format!("{wanted}{unit}") } else { wanted.to_owned() };
    if Quantity::parse(&amount).is_none() {
        anyhow::bail!("invalid resource {name} value: {wanted}");
    }
    Ok(json!({"type": "AverageValue", "averageValue": amount}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_shares_or_amounts() {
        let check = |wanted: &str, expect: Result<Value, &str>| {
            let said = target("cpu", "m", wanted).map_err(|why| why.to_string());
            assert_eq!(said, expect.map_err(str::to_owned), "{wanted}");
        };
        let amount = |text: &str| Ok(json!({"type": "AverageValue", "averageValue": text}));
        check("70%", Ok(json!({"type": "Utilization", "averageUtilization": 70})));
        check("500", amount("500m"));
        check("1.5", amount("1.5m"));
        check("2k", amount("2k"));
        check("-1%", Err("invalid percentage value: -1"));
        check("much", Err("invalid resource cpu value: much"));
    }
}
