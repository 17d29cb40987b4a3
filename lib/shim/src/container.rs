//! The lifecycle of a container and its execs.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs;
use std::rc::Rc;

use crate::cgroup::Cgroup;
use crate::children::{Child, Exit};
use crate::error::{Code, Context, Result};
use crate::events::Events;
use crate::executor::{self, unless, until};
use crate::oci_runtime::{OPTIONS_FILE, OciRuntime};
use crate::process::{Process, Status};
use crate::protobuf::{Fields, Message, message};
use crate::rootfs;
use crate::stdio::Streams;
use crate::sys::SIGKILL;

pub struct Container {
    pub runtime: OciRuntime,
    pub init: Rc<Process>,
    pub cgroup: OnceCell<Cgroup>,
    execs: RefCell<Vec<Rc<Process>>>,
    events: Rc<Events>,
}

impl Container {
    pub fn new(runtime: OciRuntime, streams: Rc<Streams>, events: Rc<Events>) -> Rc<Self> {
        let init = Rc::new(Process { id: runtime.id.clone(), streams, ..Process::default() });
        Rc::new(Self { runtime, init, events, cgroup: OnceCell::new(), execs: RefCell::default() })
    }

    /// An empty ID names the first process.
    pub fn process(&self, exec_id: &str) -> Result<Rc<Process>> {
        let exec = self.execs.borrow().iter().find(|exec| exec.id == exec_id).cloned();
        let found = if exec_id.is_empty() { Some(self.init.clone()) } else { exec };
        found.ok_or_else(|| Code::NotFound.error(format!("process {exec_id} does not exist")))
    }

    /// Every event starts with the container's ID.
    fn publish(&self, name: &str, event: Message) {
        self.events.publish(name, event.bytes(1, &self.runtime.id));
    }

    /// `request` is a `CreateTaskRequest`. A failure leaves nothing behind.
    pub async fn create(self: &Rc<Self>, request: &Fields<'_>) -> Result<()> {
        let (runtime, _changing) = (&self.runtime, self.init.changing.enter());
        let launch = async {
            fs::write(runtime.path(OPTIONS_FILE), request.any(10)?)
                .context("write to the bundle")?;
            for mount in request.repeated(3) {
                rootfs::mount(mount, runtime.path("rootfs")).await?;
            }
            let args =
                [&["create", "--bundle", &runtime.bundle], &runtime.options.create_flags[..]];
            self.init.streams.launch(runtime, &args.concat()).await
        };
        let launched = launch.await;
        if launched.is_err() {
            let _ = runtime.delete().await;
            rootfs::unmount(runtime.path("rootfs")).await;
            self.init.status.set(Status::Stopped);
        }
        let child = launched?;
        let _ = self.init.child.set(child.clone());
        // Monitoring tools read this file, which containerd's shim leaves in the bundle.
        let _ = fs::write(runtime.path("init.pid"), child.pid.to_string());
        self.publish("Create", message().bytes(2, &runtime.bundle).number(6, child.pid));
        executor::spawn(self.clone().monitor(child));
        Ok(())
    }

    /// Reports OOM kills, and then the exit of the first process.
    async fn monitor(self: Rc<Self>, child: Rc<Child>) {
        let cgroup = self.cgroup.get_or_init(|| Cgroup::of(child.pid));
        let (is_pid_1, oom_kills) = (is_pid_1(child.pid), Cell::new(0));
        let check_oom = || {
            let count = cgroup.oom_kills();
            if oom_kills.replace(count) < count {
                self.publish("OOM", message());
            }
        };
        unless(child.wait(), cgroup.watch_oom(check_oom)).await;
        child.wait().await;
        check_oom();
        // Otherwise the kernel has killed the other processes.
        if !is_pid_1 {
            let _ = self.runtime.run(&["kill", "--all", &self.runtime.id, "9"]).await;
        }
        self.report_exit(&self.init).await;
    }

    async fn report_exit(&self, process: &Process) {
        // A process can exit before its start is reported.
        until(|| process.has_exited() && process.changing.is_idle()).await;
        process.status.set(Status::Stopped);
        let event = message().bytes(2, &process.id).number(3, process.pid());
        self.publish("Exit", process.exit().add_to(event, 4));
    }

    /// `request` is an `ExecProcessRequest`.
    pub fn add_exec(&self, request: &Fields) -> Result<()> {
        self.init.require(&[Status::Created, Status::Running], "exec")?;
        let (id, exec_spec) = (request.text(2), Some(request.any(7)?.to_vec()));
        if self.process(&id).is_ok() {
            return Err(Code::AlreadyExists.error(format!("process {id} already exists")));
        }
        let streams = Streams::open(request, 3, true)?;
        self.publish("ExecAdded", message().bytes(2, &id));
        self.execs
            .borrow_mut()
            .push(Process { id, exec_spec, streams, ..Process::default() }.into());
        Ok(())
    }

    pub async fn start(self: &Rc<Self>, process: &Rc<Process>) -> Result<()> {
        let _changing = process.changing.lock().await;
        process.require(&[Status::Created], "start")?;
        if let Some(spec) = &process.exec_spec {
            let spec = self.runtime.temp_file(spec)?;
            let args = ["exec", "--detach", "--process", &spec.0];
            let launched = process.streams.launch(&self.runtime, &args).await;
            let _ =
                process.child.set(launched.inspect_err(|_| process.status.set(Status::Stopped))?);
            self.publish("ExecStarted", message().bytes(2, &process.id).number(3, process.pid()));
            let (this, process) = (self.clone(), process.clone());
            executor::spawn(async move { this.report_exit(&process).await });
        } else {
            self.runtime.run(&["start", &process.id]).await?;
            self.publish("Start", message().number(2, process.pid()));
        }
        process.status.set(Status::Running);
        Ok(())
    }

    pub async fn kill(&self, process: &Process, signal: i32, all: bool) -> Result<()> {
        until(|| process.child.get().is_some() || process.changing.is_idle()).await;
        let finished = || Code::NotFound.error("process already finished");
        let child = match process.child.get() {
            _ if process.has_exited() => return Err(finished()),
            None => return Err(Code::FailedPrecondition.error("process not created")),
            Some(child) => child,
        };
        let is_plain = !all && process.status.get() != Status::Paused;
        if process.exec_spec.is_some() || is_plain && self.runtime.options.is_native() {
            return child.kill(signal).context("send the signal");
        }
        let (command, signal) =
            (if all { &["kill", "--all"][..] } else { &["kill"] }, signal.to_string());
        let result = self.runtime.run(&[command, &[&process.id, &signal]].concat()).await;
        result.map_err(|error| if process.has_exited() { finished() } else { error })
    }

    pub async fn set_paused(&self, paused: bool) -> Result<()> {
        let (command, from, to, event) = match paused {
            true => ("pause", Status::Running, Status::Paused, "Paused"),
            false => ("resume", Status::Paused, Status::Running, "Resumed"),
        };
        let _changing = self.init.changing.lock().await;
        self.init.require(&[from], command)?;
        self.runtime.run(&[command, &self.runtime.id]).await?;
        self.init.status.set(to);
        self.publish(event, message());
        Ok(())
    }

    pub async fn update(&self, resources: &[u8]) -> Result<()> {
        let _changing = self.init.changing.lock().await;
        self.init.require(&[Status::Created, Status::Running, Status::Paused], "update")?;
        let file = self.runtime.temp_file(resources)?;
        self.runtime.run(&["update", "--resources", &file.0, &self.runtime.id]).await
    }

    pub async fn delete_exec(&self, exec: &Rc<Process>) -> Result<()> {
        let _changing = exec.changing.lock().await;
        exec.require(&[Status::Created, Status::Stopped], "delete")?;
        exec.status.set(Status::Stopped);
        exec.streams.close().await;
        self.execs.borrow_mut().retain(|other| !Rc::ptr_eq(other, exec));
        Ok(())
    }

    /// Returns when the log is complete.
    pub async fn delete(&self) -> Result<()> {
        let changing = self.init.changing.lock().await;
        self.init.require(&[Status::Created, Status::Stopped], "delete")?;
        self.runtime.delete().await?;
        rootfs::unmount(self.runtime.path("rootfs")).await;
        self.init.streams.close().await;
        drop(changing);
        let exit = self.release().await;
        self.publish("Delete", exit.add_to(message().number(2, self.init.pid()), 3));
        Ok(())
    }

    /// Kills what still runs, and ends the tasks that serve this container.
    pub async fn release(&self) -> Exit {
        for process in self.execs.take().into_iter().chain([self.init.clone()]) {
            executor::spawn(async move {
                until(|| process.changing.is_idle()).await;
                match process.child.get() {
                    Some(child) => _ = child.kill(SIGKILL),
                    None => process.status.set(Status::Stopped),
                }
                process.streams.close().await;
            });
        }
        self.init.wait().await
    }
}

/// True for the first process of a PID namespace.
fn is_pid_1(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))
}
