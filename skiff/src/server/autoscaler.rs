//! The cluster autoscaler, where groups of nodes are configured: its controller, with the scheduler's own
//! filters to try things with, and the command that has the machines.

use std::sync::Arc;

use skiff_cluster::leadership::Work;
use skiff_controllers::{Exec, Provider, Simulator, Trial};
use skiff_kit::graph::Graph;
use skiff_proto::Object;
use skiff_proto::model::Node;
use skiff_scheduler::Simulation;

use super::Wiring;

struct Copy(Simulation);

impl Trial for Copy {
    fn add_node(&mut self, node: &Node) {
        self.0.add_node(node);
    }

    fn remove_node(&mut self, name: &str) {
        self.0.remove_node(name);
    }

    fn place(&mut self, pod: &Object, node: &str) -> Result<(), String> {
        self.0.place(pod, node)
    }

    fn take_away(&mut self, pod: &Object) {
        self.0.take_away(pod);
    }
}

pub fn add(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, shared, .. } = wiring;
    let Some((settings, command)) = config.autoscaling.clone() else { return };
    graph.add("cluster-autoscaler", &["apiserver"], move |part| async move {
        let provider: Arc<dyn Provider> = Arc::new(Exec::new(command));
        let simulator: Simulator = Arc::new(|objects| Box::new(Copy(Simulation::of(objects))));
        let work: Work = Box::new(move |api, stop, ready| {
            let (provider, simulator) = (provider.clone(), simulator.clone());
            let running = skiff_controllers::autoscale(
                api,
                settings.clone(),
                provider,
                simulator,
                stop,
                ready,
            );
            Box::pin(async move {
                running.await;
                Ok(())
            })
        });
        shared
            .while_leading("cluster-autoscaler", "system:kube-controller-manager", part, work)
            .await
    });
}
