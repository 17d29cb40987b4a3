//! containerd's task API, version 2, for the containers of one pod.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::children::Children;
use crate::container::Container;
use crate::error::{Code, Result};
use crate::events::Events;
use crate::executor::has_passed;
use crate::oci_runtime::{OciRuntime, Options};
use crate::protobuf::{Fields, Message, message};
use crate::stdio::Streams;

pub const TASK_SERVICE: &str = "containerd.task.v2.Task";
/// For the `start` and `delete` commands, which may be of a later release than the running shim.
pub const OWN_SERVICE: &str = "skiff.shim.v1.Shim";
/// How long the shim waits for containerd's next call about a container that it does not have.
const RESERVATION: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Service {
    pub events: Rc<Events>,
    pub children: Rc<Children>,
    containers: RefCell<Vec<Rc<Container>>>,
    /// They keep the shim running between the `start` command and `Create`, and between `Delete`
    /// and `Shutdown`.
    reservations: RefCell<Vec<(String, Instant)>>,
}

impl Service {
    pub fn new(namespace: &str, children: Rc<Children>) -> Self {
        Self { events: Events::new(namespace).into(), children, ..Self::default() }
    }

    pub fn reserve(&self, id: &str) {
        self.reservations.borrow_mut().push((id.into(), Instant::now() + RESERVATION));
    }

    fn unreserve(&self, id: &str) {
        self.reservations.borrow_mut().retain(|(other, end)| other != id && Instant::now() < *end);
    }

    pub fn is_unused(&self) -> bool {
        self.containers.borrow().is_empty()
            && self.reservations.borrow().iter().all(|(_, end)| has_passed(*end))
    }

    pub fn are_all_stopped(&self) -> bool {
        self.containers.borrow().iter().all(|container| container.init.is_stopped())
    }

    /// Returns when the logs of the stopped containers are complete.
    pub async fn finish_logs(&self) {
        let containers = self.containers.borrow().clone();
        for container in containers.iter().filter(|container| container.init.is_stopped()) {
            container.init.streams.close().await;
        }
    }

    fn find(&self, id: &str) -> Result<Rc<Container>> {
        let found = self.containers.borrow().iter().find(|one| one.runtime.id == id).cloned();
        found.ok_or_else(|| Code::NotFound.error(format!("container {id} does not exist")))
    }

    fn remove(&self, container: &Rc<Container>) {
        self.containers.borrow_mut().retain(|other| !Rc::ptr_eq(other, container));
    }

    /// `frame` is a `ttrpc.Request`. The first field of each method's request is the container's ID.
    pub async fn call(&self, frame: &[u8]) -> Result<Message> {
        let frame = Fields::parse(frame)?;
        let (service, method, request) =
            (frame.text(1), frame.text(2), Fields::parse(frame.bytes(3))?);
        let id = request.text(1);
        match (service.as_str(), method.as_str()) {
            (OWN_SERVICE, "Reserve") => self.reserve(&id),
            (OWN_SERVICE, "Forget") => {
                self.unreserve(&id);
                let container = self.find(&id)?;
                self.remove(&container);
                container.release().await;
            }
            (TASK_SERVICE, "Shutdown") => self.unreserve(&id),
            (TASK_SERVICE, "Create") => return Box::pin(self.create(id, &request)).await,
            (TASK_SERVICE, _) => return self.call_on(&self.find(&id)?, &method, &request).await,
            _ => return Err(Code::Unimplemented.error(format!("unknown service {service}"))),
        }
        Ok(message())
    }

    async fn create(&self, id: String, request: &Fields<'_>) -> Result<Message> {
        if self.find(&id).is_ok() {
            return Err(Code::AlreadyExists.error(format!("container {id} already exists")));
        }
        if !request.bytes(8).is_empty() {
            return Err(Code::InvalidArgument.error("skiff's shim cannot restore a checkpoint"));
        }
        let options = Options::parse(request.any(10)?, &self.events.namespace)?;
        let runtime =
            OciRuntime { id, bundle: request.text(2), options, children: self.children.clone() };
        let container =
            Container::new(runtime, Streams::open(request, 4, false)?, self.events.clone());
        self.containers.borrow_mut().push(container.clone());
        container.create(request).await.inspect_err(|_| self.remove(&container))?;
        Ok(message().number(1, container.init.pid()))
    }

    async fn call_on(
        &self,
        container: &Rc<Container>,
        method: &str,
        request: &Fields<'_>,
    ) -> Result<Message> {
        let has_exec_id = !matches!(method, "Exec" | "Update" | "Checkpoint");
        let process =
            container.process(&if has_exec_id { request.text(2) } else { String::new() })?;
        let empty = |()| message();
        match method {
            "Connect" => Ok(message().number(1, std::process::id()).number(2, process.pid())),
            "State" => Ok(process.state(&container.runtime.bundle)),
            "Start" => container.start(&process).await.map(|()| message().number(1, process.pid())),
            "Wait" => Ok(process.wait().await.add_to(message(), 1)),
            "Kill" => {
                container.kill(&process, request.number(3) as i32, request.flag(4)).await.map(empty)
            }
            "Exec" => container.add_exec(request).map(empty),
            "ResizePty" => process
                .streams
                .resize(request.number(3) as u16, request.number(4) as u16)
                .map(empty),
            "CloseIO" => {
                process.streams.close_stdin();
                Ok(message())
            }
            "Pause" | "Resume" => container.set_paused(method == "Pause").await.map(empty),
            "Update" => container.update(request.any(2)?).await.map(empty),
            "Stats" => (container.cgroup.get().map(|cgroup| cgroup.stats()))
                .ok_or_else(|| Code::NotFound.error("the container has no cgroup yet")),
            "Pids" => {
                // When containerd starts, it deletes each task without processes, and its exit code.
                let pids = container.cgroup.get().map(|cgroup| cgroup.pids());
                let pids = pids.filter(|pids| !pids.is_empty()).unwrap_or(vec![process.pid()]);
                Ok(pids
                    .into_iter()
                    .fold(message(), |all, pid| all.bytes(1, message().number(1, pid))))
            }
            "Delete" => {
                if process.exec_spec.is_some() {
                    container.delete_exec(&process).await?;
                } else {
                    container.delete().await?;
                    self.reserve(&process.id);
                    self.remove(container);
                }
                Ok(process.exit().add_to(message().number(1, process.pid()), 2))
            }
            _ => Err(Code::Unimplemented.error(format!("skiff's shim does not support {method}"))),
        }
    }
}
