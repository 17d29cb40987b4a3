//! A CSI driver of our own, for tests: volumes are folders of this machine, or files behind loop devices.
//! It holds the cluster to the specification, as csi-sanity holds drivers to it: what comes in a wrong
//! order, or without what is required, is a fault that the test finds in the end. And it can be told to
//! hang in a call, after its work is done, so that the caller can be killed there.

mod disk;
mod services;
mod state;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use skiff_proto::grpc::csi::v1::controller_server::ControllerServer;
use skiff_proto::grpc::csi::v1::identity_server::IdentityServer;
use skiff_proto::grpc::csi::v1::node_server::NodeServer;
use skiff_proto::grpc::pluginregistration::registration_server::RegistrationServer;
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;

pub use state::State;

pub struct Driver {
    pub state: Arc<State>,
    sockets: Vec<PathBuf>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Driver {
    /// One without sidecars: its own socket is in the folder of registrations.
    pub fn start(name: &str, registry: &Path, data: &Path) -> Self {
        let socket = registry.join(format!("{name}.sock"));
        Self::serve(State::new(name, data), vec![socket], false)
    }

    /// One that a registrar names. It would have sidecars for its controller service.
    pub fn start_registered(name: &str, registry: &Path, data: &Path) -> Self {
        let sockets = vec![data.join("csi.sock"), registry.join(format!("{name}-reg.sock"))];
        Self::serve(State::new(name, data), sockets, true)
    }

    fn serve(state: State, sockets: Vec<PathBuf>, has_registrar: bool) -> Self {
        let state = Arc::new(state);
        let (stop, stopped) = oneshot::channel();
        let (served, at) = (state.clone(), sockets.clone());
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            runtime.block_on(async move {
                let listen = |at: &PathBuf| {
                    UnixListenerStream::new(UnixListener::bind(at).expect("a free socket"))
                };
                let driver = Server::builder()
                    .add_service(IdentityServer::from_arc(served.clone()))
                    .add_service(ControllerServer::from_arc(served.clone()))
                    .add_service(NodeServer::from_arc(served.clone()))
                    .serve_with_incoming(listen(&at[0]));
                let registrar = async {
                    match has_registrar {
                        true => {
                            let registrar = services::Registrar {
                                name: served.name.clone(),
                                endpoint: at[0].display().to_string(),
                            };
                            Server::builder()
                                .add_service(RegistrationServer::new(registrar))
                                .serve_with_incoming(listen(&at[1]))
                                .await
                        }
                        false => std::future::pending().await,
                    }
                };
                tokio::select! {
                    ended = driver => panic!("the driver ended: {ended:?}"),
                    ended = registrar => panic!("the registrar ended: {ended:?}"),
                    _ = stopped => {}
                }
            });
            runtime.shutdown_background();
        });
        Self { state, sockets, stop: Some(stop), thread: Some(thread) }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        for socket in &self.sockets {
            let _ = std::fs::remove_file(socket);
        }
        self.state.clean_up();
    }
}
