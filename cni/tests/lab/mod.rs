//! A private host for the plugin: a network namespace of its own, folders of its own, removed on drop.
//!
//! The machine's own namespace is never touched: the plugin runs inside the lab's namespace, as do iptables and ip.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use skiff_test_support::netns::Namespace;

/// A network namespace, with what these tests ask of it.
pub struct Space(Namespace);

impl Deref for Space {
    type Target = Namespace;

    fn deref(&self) -> &Namespace {
        &self.0
    }
}

impl Space {
    pub fn new(what: &str) -> Space {
        Space(Namespace::new(what))
    }

    pub fn succeeds(&self, program: &str, args: &[&str]) -> bool {
        self.command(program).args(args).output().is_ok_and(|output| output.status.success())
    }

    pub fn links(&self) -> Vec<String> {
        let listing: Value =
            serde_json::from_str(&self.run("ip", &["-j", "link", "show"])).unwrap();
        let names = listing.as_array().unwrap().iter();
        names.map(|link| link["ifname"].as_str().unwrap().to_owned()).collect()
    }

    /// A server inside that answers every connection with the address it comes from, until dropped.
    pub fn echo_peer(&self, port: u16) {
        let listener = self.within(|| TcpListener::bind(("0.0.0.0", port))).unwrap();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let Ok(mut stream) = stream else { return };
                let Ok(peer) = stream.peer_addr() else { return };
                let _ = write!(stream, "{}", peer.ip());
            }
        });
    }

    /// Connects from inside and reads what the server says.
    pub fn ask(&self, target: &str) -> std::io::Result<String> {
        let target: SocketAddr = target.parse().unwrap();
        self.within(|| {
            let mut stream = TcpStream::connect_timeout(&target, Duration::from_secs(60))?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            Ok(answer)
        })
    }
}

/// A host with the plugin, and the leases of one network.
pub struct Lab {
    pub host: Space,
    pub folder: tempfile::TempDir,
}

impl Lab {
    pub fn new() -> Lab {
        Lab { host: Space::new("host"), folder: tempfile::tempdir().unwrap() }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.folder.path().to_owned()
    }

    pub fn conf(&self, subnet: &str) -> Value {
        json!({
            "cniVersion": "1.0.0", "name": "pods", "type": "skiff-bridge",
            "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
            "ipam": {"type": "host-local", "ranges": [[{"subnet": subnet}]], "dataDir": self.data_dir()}
        })
    }

    /// Runs our plugin in the lab's namespace.
    pub fn call(
        &self,
        command: &str,
        container: &str,
        netns: &str,
        conf: &Value,
    ) -> Result<Value, Value> {
        self.call_plugin(OURS, command, container, netns, conf)
    }

    pub fn call_plugin(
        &self,
        plugin: &str,
        command: &str,
        container: &str,
        netns: &str,
        conf: &Value,
    ) -> Result<Value, Value> {
        let variables = [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", container),
            ("CNI_IFNAME", "eth0"),
            ("CNI_NETNS", netns),
        ];
        self.call_raw(plugin, &variables, conf.to_string().as_bytes())
    }

    /// Any variables and any bytes.
    pub fn call_raw(
        &self,
        plugin: &str,
        variables: &[(&str, &str)],
        stdin: &[u8],
    ) -> Result<Value, Value> {
        let child = self.start(plugin, variables, stdin);
        let output = child.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(plugin != OURS || said.is_empty() || !output.status.success(), "{said}");
        answer(&output)
    }

    /// Starts a plugin that has its input.
    pub fn start(&self, plugin: &str, variables: &[(&str, &str)], stdin: &[u8]) -> Child {
        let bin = self.folder.path().join("bin");
        if !bin.exists() {
            return start(self.host.command(plugin), variables, stdin);
        }
        let mut command = self.host.command("env");
        command.arg(format!("PATH={}", bin.display())).arg(plugin);
        start(command, variables, stdin)
    }

    /// From now on, plugins find only these programs of `/usr/sbin`.
    pub fn hide_programs_except(&self, programs: &[&str]) {
        let bin = self.folder.path().join("bin");
        std::fs::create_dir_all(&bin).unwrap();
        for name in programs {
            std::os::unix::fs::symlink(format!("/usr/sbin/{name}"), bin.join(name)).unwrap();
        }
    }

    /// Runs our plugin where no other program is found.
    pub fn call_alone(&self, variables: &[(&str, &str)], stdin: &[u8]) -> Result<Value, Value> {
        let mut command = self.host.command("env");
        command.args(["PATH=/nonexistent", OURS]);
        answer(&start(command, variables, stdin).wait_with_output().unwrap())
    }

    pub fn add(&self, container: &Space, conf: &Value) -> Value {
        self.call("ADD", &container.name, &container.path(), conf)
            .unwrap_or_else(|error| panic!("ADD: {error}"))
    }

    pub fn del(&self, container: &Space, conf: &Value) {
        self.call("DEL", &container.name, &container.path(), conf)
            .unwrap_or_else(|error| panic!("DEL: {error}"));
    }

    /// The leases on disk: addresses only.
    pub fn leases(&self) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(self.data_dir().join("pods")) else {
            return Vec::new();
        };
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.parse::<std::net::IpAddr>().is_ok()).collect()
    }
}

fn start(mut command: Command, variables: &[(&str, &str)], stdin: &[u8]) -> Child {
    let mut child = command
        .envs(variables.iter().copied())
        .env("CNI_PATH", "/usr/lib/cni")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A plugin that answers by its variables alone may be gone before it has read all.
    let _ = child.stdin.take().unwrap().write_all(stdin);
    child
}

fn answer(output: &Output) -> Result<Value, Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    let value = if text.trim().is_empty() {
        Value::Null
    } else {
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    };
    if output.status.success() { Ok(value) } else { Err(value) }
}

/// Our plugin's program.
pub const OURS: &str = env!("CARGO_BIN_EXE_skiff-bridge");

/// A plugin of Debian's containernetworking-plugins.
pub fn debian(plugin: &str) -> String {
    let path = format!("/usr/lib/cni/{plugin}");
    let found = std::path::Path::new(&path).exists();
    assert!(found, "{path} is missing: install containernetworking-plugins");
    path
}

/// The address of a result, without its prefix.
pub fn address(result: &Value) -> String {
    result["ips"][0]["address"].as_str().unwrap().split('/').next().unwrap().to_owned()
}
