//! Without an ACME directory, reports the objects that opt in. It keeps no Ingress in memory.

use std::sync::Arc;

use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_client::watcher::{Step, Watcher};
use skiff_client::{Api, ListOptions, Target, WatchEvent};
use skiff_proto::model::PartialObjectMetadata;
use skiff_proto::model::gateway::{Gateway, ListenerSet};
use skiff_proto::{Object, resource};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::COMPONENT;
use crate::caches::acme::{OPT_IN, opts_in_explicitly};
use crate::context::Context;
use crate::worker::Controller;

pub struct Reporter {
    api: Arc<dyn Api>,
    recorder: Recorder,
}

impl Reporter {
    pub fn new(context: &Context) -> Arc<Self> {
        let (api, recorder) = (context.writer.api.clone(), context.recorder(COMPONENT));
        let reporter = Arc::new(Self { api, recorder });
        context.caches.gateways.notify(&reporter, |this, change| {
            let opts_in = |gateway: &&Entry<Gateway>| opts_in_explicitly(&gateway.value.metadata);
            if let (None, Some(new)) = (change.old.filter(opts_in), change.new.filter(opts_in)) {
                this.report(&new.object);
            }
        });
        context.caches.listener_sets.notify(&reporter, |this, change| {
            let opts_in = |set: &&Entry<ListenerSet>| opts_in_explicitly(&set.value.metadata);
            if let (None, Some(new)) = (change.old.filter(opts_in), change.new.filter(opts_in)) {
                this.report(&new.object);
            }
        });
        reporter
    }

    fn check(&self, ingress: &Object) {
        let parsed = ingress.parse::<PartialObjectMetadata>();
        if parsed.is_ok_and(|parsed| opts_in_explicitly(&parsed.metadata)) {
            self.report(ingress);
        }
    }

    fn report(&self, object: &Object) {
        let message = format!(
            "The annotation {OPT_IN} has no effect: start every server with --acme-directory"
        );
        self.recorder.warning(&reference(object), "AcmeNotConfigured", message);
    }
}

impl Controller for Reporter {
    fn start(self: Arc<Self>, tasks: &mut JoinSet<()>, _: usize, shutdown: &CancellationToken) {
        let (shutdown, all) = (shutdown.clone(), Target::all(&resource::INGRESSES, ""));
        let mut watcher = Watcher::new(self.api.clone(), all, ListOptions::default());
        tasks.spawn(async move {
            while let Some(step) = shutdown.run_until_cancelled(watcher.next()).await {
                match step {
                    Step::Listed(all) => all.iter().for_each(|ingress| self.check(ingress)),
                    Step::Event(WatchEvent::Added(new) | WatchEvent::Modified(new)) => {
                        self.check(&new);
                    }
                    Step::Event(_) => {}
                }
            }
        });
    }
}
