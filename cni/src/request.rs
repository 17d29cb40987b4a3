//! What the runtime asks: `CNI_*` variables and the configuration on stdin.
//!
//! Only what every command needs is read here; the rest of the document is read by the command that acts on it, so
//! that DEL does not fail by what it need not know. The environment is a parameter, so all of it is tested without a
//! process.

use std::path::PathBuf;

use crate::error::CniError;
use crate::gojson::{Faults, Fields, Node, cut};
use crate::names::is_link_name;
use crate::version::SUPPORTED_VERSIONS;

/// The version to answer errors in when the configuration did not name a usable one.
pub const FALLBACK_VERSION: &str = "1.0.0";

/// What a configuration without a version means.
const UNNAMED_VERSION: &str = "0.1.0";

/// The longest container id: the host link's alias has 255 bytes for "skiff:", network, id and interface.
const MAX_OWNER_BYTES: usize = 255;

/// The command in `CNI_COMMAND`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Add,
    Del,
    Check,
    Version,
    Status,
    Gc,
}

/// An attachment that GC must spare, as `cni.dev/valid-attachments` lists them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidAttachment {
    pub container: String,
    pub ifname: String,
}

/// One call of the plugin, read and checked.
#[derive(Clone, Debug)]
pub struct Request {
    pub command: Command,
    pub version: String,
    /// Of the network.
    pub name: String,
    pub container: String,
    pub ifname: String,
    pub netns: Option<PathBuf>,
    /// `CNI_ARGS`, where addresses are given or looked for.
    pub args: Vec<(String, String)>,
    pub document: Node,
}

/// What a call comes down to: VERSION is answered from constants, the rest needs the request.
#[derive(Debug)]
pub enum Call {
    Version { version: String },
    Run(Box<Request>),
}

/// The version of the specification that an answer to this input must carry.
pub fn answer_version(stdin: &[u8]) -> String {
    let named = Node::parse(stdin).ok().and_then(|document| named_version(&document).ok());
    named
        .filter(|version| SUPPORTED_VERSIONS.contains(&version.as_str()))
        .unwrap_or(FALLBACK_VERSION.to_owned())
}

/// The version a configuration names; none is the oldest one.
pub fn named_version(document: &Node) -> Result<String, CniError> {
    let mut faults = Faults::default();
    let root = Fields::of(document, "the configuration", &mut faults);
    let version = root.text("cniVersion", &mut faults).filter(|version| !version.is_empty());
    faults.into_result()?;
    Ok(version.unwrap_or(UNNAMED_VERSION).to_owned())
}

/// Reads a call from the environment and stdin.
pub fn read(env: &dyn Fn(&str) -> Option<String>, stdin: &[u8]) -> Result<Call, CniError> {
    let command = read_command(env)?;
    if command == Command::Version {
        // The specification gives VERSION a document with cniVersion; older runtimes send nothing.
        return Ok(Call::Version { version: answer_version(stdin) });
    }
    let mut faults = Vec::new();
    let container = read_container(env, command, &mut faults);
    let ifname = read_ifname(env, command, &mut faults);
    let netns = read_netns(env, command, &mut faults);
    let args = match command {
        Command::Add | Command::Check => {
            parse_args(&env("CNI_ARGS").unwrap_or_default(), &mut faults)
        }
        _ => Vec::new(),
    };
    if !faults.is_empty() {
        return Err(CniError::BadEnvironment(faults));
    }
    let document = Node::parse(stdin)?;
    let name = read_name(&document)?;
    let version = named_version(&document)?;
    check_version(command, &version)?;
    if command == Command::Add {
        check_owner(&name, &container, &ifname)?;
    }
    let request = Request { command, version, name, container, ifname, netns, args, document };
    Ok(Call::Run(Box::new(request)))
}

fn read_name(document: &Node) -> Result<String, CniError> {
    let mut faults = Faults::default();
    let root = Fields::of(document, "the configuration", &mut faults);
    let name = root.text("name", &mut faults).unwrap_or_default().to_owned();
    faults.into_result()?;
    let fault = match name.as_str() {
        "" => {
            "name is missing; it is required because leases are stored per network name".to_owned()
        }
        name if is_identifier(name) => return Ok(name.to_owned()),
        name => format!(
            "name: {:?} must start with a letter or digit and contain only letters, digits, '.', '_' and '-'",
            cut(name)
        ),
    };
    Err(CniError::BadConfig(vec![fault]))
}

fn check_version(command: Command, version: &str) -> Result<(), CniError> {
    let Some(age) = SUPPORTED_VERSIONS.iter().position(|known| *known == version) else {
        return Err(CniError::IncompatibleVersion(cut(version)));
    };
    let (name, needed) = match command {
        Command::Check => ("CHECK", "0.4.0"),
        Command::Gc => ("GC", "1.1.0"),
        Command::Status => ("STATUS", "1.1.0"),
        _ => return Ok(()),
    };
    let oldest = SUPPORTED_VERSIONS.iter().position(|known| *known == needed);
    if Some(age) < oldest {
        return Err(CniError::CommandTooNew { command: name, needed, found: version.to_owned() });
    }
    Ok(())
}

/// Whose a host link is lies in its alias, which the kernel bounds; a file's name has the same bound.
fn check_owner(name: &str, container: &str, ifname: &str) -> Result<(), CniError> {
    let bytes = crate::names::host_alias(name, container, ifname).len();
    if bytes <= MAX_OWNER_BYTES {
        return Ok(());
    }
    Err(CniError::BadEnvironment(vec![format!(
        "CNI_CONTAINERID has {} bytes; with the network's name it may have at most {}",
        container.len(),
        (MAX_OWNER_BYTES + container.len()).saturating_sub(bytes)
    )]))
}

/// The attachments that GC must spare. Without any list nobody knows which live: nothing may be taken then. The
/// older key is what libcni sent before the specification named it; where both are given, both are spared.
pub fn valid_attachments(document: &Node) -> Result<Vec<ValidAttachment>, CniError> {
    const KEYS: [&str; 2] = ["cni.dev/valid-attachments", "cni.dev/attachments"];
    let mut faults = Faults::default();
    let root = Fields::of(document, "", &mut faults);
    if !KEYS.iter().any(|key| root.has(key)) {
        faults.push(format!(
            "{} is missing; GC needs it to know which containers still exist, so nothing was removed",
            KEYS[0]
        ));
    }
    let mut valid = Vec::new();
    for entry in KEYS.iter().flat_map(|key| root.objects(key, &mut faults)).collect::<Vec<_>>() {
        let mut text = |key: &str| entry.text(key, &mut faults).unwrap_or_default().to_owned();
        valid.push(ValidAttachment { container: text("containerID"), ifname: text("ifname") });
    }
    faults.into_result().map(|()| valid)
}

fn read_command(env: &dyn Fn(&str) -> Option<String>) -> Result<Command, CniError> {
    match env("CNI_COMMAND").as_deref() {
        Some("ADD") => Ok(Command::Add),
        Some("DEL") => Ok(Command::Del),
        Some("CHECK") => Ok(Command::Check),
        Some("VERSION") => Ok(Command::Version),
        Some("STATUS") => Ok(Command::Status),
        Some("GC") => Ok(Command::Gc),
        other => Err(CniError::BadEnvironment(vec![format!(
            "CNI_COMMAND is {:?}; it must be ADD, DEL, CHECK, STATUS, GC or VERSION",
            other.unwrap_or_default()
        )])),
    }
}

fn names_a_container(command: Command) -> bool {
    matches!(command, Command::Add | Command::Del | Command::Check)
}

fn read_container(
    env: &dyn Fn(&str) -> Option<String>,
    command: Command,
    faults: &mut Vec<String>,
) -> String {
    let container = env("CNI_CONTAINERID").unwrap_or_default();
    if names_a_container(command) && !is_identifier(&container) {
        faults.push(format!(
            "CNI_CONTAINERID is {:?}; it must start with a letter or digit and contain only letters, digits, '.', '_' and '-'",
            cut(&container)
        ));
    }
    container
}

fn read_ifname(
    env: &dyn Fn(&str) -> Option<String>,
    command: Command,
    faults: &mut Vec<String>,
) -> String {
    let ifname = env("CNI_IFNAME").unwrap_or_default();
    if names_a_container(command) && !is_link_name(&ifname) {
        faults.push(format!(
            "CNI_IFNAME is {:?}; it must be a link name of 1 to 15 characters",
            cut(&ifname)
        ));
    }
    ifname
}

fn read_netns(
    env: &dyn Fn(&str) -> Option<String>,
    command: Command,
    faults: &mut Vec<String>,
) -> Option<PathBuf> {
    let netns = env("CNI_NETNS").filter(|path| !path.is_empty()).map(PathBuf::from);
    if matches!(command, Command::Add | Command::Check) && netns.is_none() {
        faults.push(
            "CNI_NETNS is missing; it must be the path of the container's network namespace"
                .to_owned(),
        );
    }
    netns
}

/// Container ids and network names: the specification's pattern, capitals included.
fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
}

/// Pairs separated by semicolons. As in upstream's plugins, a key that nobody knows is a fault unless `IgnoreUnknown`
/// says otherwise: it may ask for what is not done. Trailing semicolons and empty pairs ask for nothing.
fn parse_args(text: &str, faults: &mut Vec<String>) -> Vec<(String, String)> {
    const KNOWN: [&str; 3] = ["IgnoreUnknown", "IP", "MAC"];
    let mut args: Vec<(String, String)> = Vec::new();
    for pair in text.split(';').map(str::trim).filter(|pair| !pair.is_empty()) {
        match pair.split_once('=') {
            Some((key, value)) => args.push((key.trim().to_owned(), value.trim().to_owned())),
            None => faults
                .push(format!("CNI_ARGS has {:?}, which is not of the form KEY=VALUE", cut(pair))),
        }
    }
    let lenient = args.iter().rfind(|(key, _)| key == KNOWN[0]).map(|(_, value)| value);
    let lenient = lenient.map_or("false".to_owned(), |value| value.to_ascii_lowercase());
    if !["0", "false", "1", "true"].contains(&lenient.as_str()) {
        faults.push(format!("CNI_ARGS: IgnoreUnknown is {:?}, not 1 or 0", cut(&lenient)));
    }
    if ["0", "false"].contains(&lenient.as_str()) {
        let unknown = args.iter().filter(|(key, _)| !KNOWN.contains(&key.as_str()));
        faults.extend(unknown.map(|(key, _)| {
            format!("CNI_ARGS has the unknown key {:?}; set IgnoreUnknown=1 to ignore it", cut(key))
        }));
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(env: &[(&str, &str)], stdin: &str) -> Result<Call, CniError> {
        let lookup = |name: &str| {
            env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        };
        read(&lookup, stdin.as_bytes())
    }

    fn add(container: &'static str, ifname: &'static str) -> Vec<(&'static str, &'static str)> {
        vec![
            ("CNI_COMMAND", "ADD"),
            ("CNI_CONTAINERID", container),
            ("CNI_IFNAME", ifname),
            ("CNI_NETNS", "/var/run/netns/x"),
            ("CNI_ARGS", "IgnoreUnknown=1;K8S_POD_NAME=web"),
        ]
    }

    const CONF: &str = r#"{"cniVersion":"1.0.0","name":"pods","type":"skiff-bridge"}"#;

    #[test]
    fn capitals_in_container_ids_are_fine() {
        let Ok(Call::Run(request)) = call(&add("Ab.c_D-1", "eth0"), CONF) else {
            panic!("refused")
        };
        assert_eq!(request.container, "Ab.c_D-1");
        assert_eq!(request.args[1], ("K8S_POD_NAME".to_owned(), "web".to_owned()));
    }

    #[test]
    fn arguments_that_nobody_knows() {
        let check = |args: &str, expect: Result<usize, &str>| {
            let mut faults = Vec::new();
            let read = parse_args(args, &mut faults);
            match expect {
                Ok(count) => {
                    assert_eq!((read.len(), faults.len()), (count, 0), "{args}: {faults:?}")
                }
                Err(text) => assert!(faults.concat().contains(text), "{args}: {faults:?}"),
            }
        };
        check("", Ok(0));
        check("IP=10.0.0.1;MAC=02:00:00:00:00:01;", Ok(2));
        check("K8S_POD_NAME=web;IgnoreUnknown=True", Ok(2));
        check("IgnoreUnknown=1;FOO=a=b", Ok(2));
        check("K8S_POD_NAME=web", Err("unknown key \"K8S_POD_NAME\""));
        check("IgnoreUnknown=0;IP6=::1", Err("unknown key \"IP6\""));
        check("IgnoreUnknown=yes", Err("IgnoreUnknown is \"yes\""));
        check("IgnoreUnknown=1;foo", Err("not of the form KEY=VALUE"));
        // What a call asks for is nothing to DEL.
        let mut env = add("c1", "eth0");
        (env[0].1, env[4].1) = ("DEL", "foo");
        assert!(call(&env, CONF).is_ok());
        env[0].1 = "ADD";
        assert_eq!(call(&env, CONF).unwrap_err().code(), 4);
    }

    #[test]
    fn every_bad_variable_is_named() {
        let env = [("CNI_COMMAND", "ADD"), ("CNI_CONTAINERID", "../x"), ("CNI_IFNAME", "a/b")];
        let Err(CniError::BadEnvironment(faults)) = call(&env, CONF) else { panic!("accepted") };
        assert_eq!(faults.len(), 3, "{faults:#?}");
    }

    #[test]
    fn errors_by_code() {
        let code = |env: &[(&str, &str)], stdin: &str| call(env, stdin).unwrap_err().code();
        let good = add("c1", "eth0");
        assert_eq!(code(&good, "{"), 6);
        for undecodable in ["[]", "[{}]", "7", "\"text\"", "", "{} {}", r#"{"name":7}"#] {
            assert_eq!(code(&good, undecodable), 6, "{undecodable}");
        }
        assert_eq!(code(&good, r#"{"cniVersion":1,"name":"pods"}"#), 6);
        assert_eq!(code(&good, r#"{"cniVersion":"2.0.0","name":"pods"}"#), 1);
        for nameless in ["null", "{}", r#"{"name":""}"#, r#"{"name":null}"#] {
            assert_eq!(code(&good, nameless), 7, "{nameless}");
        }
        assert_eq!(code(&good, r#"{"cniVersion":"1.0.0","name":"../pods","type":"x"}"#), 7);
        assert_eq!(code(&good, r#"{"cniVersion":"1.0.0","type":"x"}"#), 7);
        assert_eq!(code(&[("CNI_COMMAND", "ATTACH")], CONF), 4);
        assert_eq!(code(&[], CONF), 4);
        let mut check = add("c1", "eth0");
        check[0].1 = "CHECK";
        assert_eq!(code(&check, r#"{"cniVersion":"0.3.1","name":"pods","type":"x"}"#), 1);
    }

    #[test]
    fn del_needs_no_namespace() {
        let env = [("CNI_COMMAND", "DEL"), ("CNI_CONTAINERID", "c1"), ("CNI_IFNAME", "eth0")];
        assert!(call(&env, CONF).is_ok());
    }

    #[test]
    fn version_needs_nothing() {
        let Ok(Call::Version { version }) = call(&[("CNI_COMMAND", "VERSION")], "") else {
            panic!("refused")
        };
        assert_eq!(version, "1.0.0");
        assert_eq!(answer_version(br#"{"cniVersion":"0.4.0"}"#), "0.4.0");
    }

    #[test]
    fn every_version_and_none() {
        for (stdin, expect) in [
            (r#"{"name":"pods"}"#, "0.1.0"),
            (r#"{"name":"pods","cniVersion":""}"#, "0.1.0"),
            (r#"{"name":"pods","cniVersion":null}"#, "0.1.0"),
            (r#"{"Name":"pods","CNIVersion":"0.2.0"}"#, "0.2.0"),
            (r#"{"name":"pods","cniVersion":"1.1.0"}"#, "1.1.0"),
        ] {
            for command in ["ADD", "DEL"] {
                let mut env = add("c1", "eth0");
                env[0].1 = command;
                let Ok(Call::Run(request)) = call(&env, stdin) else { panic!("refused {stdin}") };
                assert_eq!(request.version, expect);
            }
        }
    }

    #[test]
    fn commands_that_a_version_does_not_have() {
        let code = |command: &'static str, version: &str| {
            let mut env = add("c1", "eth0");
            env[0].1 = command;
            let stdin = format!(r#"{{"name":"pods","cniVersion":"{version}"}}"#);
            call(&env, &stdin).map(|_| 0).unwrap_or_else(|error| error.code())
        };
        for version in SUPPORTED_VERSIONS {
            let old = version < "0.4.0";
            assert_eq!(code("CHECK", version), i32::from(old), "CHECK {version}");
            for command in ["GC", "STATUS"] {
                assert_eq!(
                    code(command, version),
                    i32::from(version != "1.1.0"),
                    "{command} {version}"
                );
            }
        }
    }

    #[test]
    fn a_name_that_no_link_can_carry() {
        let long: &'static str = Box::leak("c".repeat(250).into_boxed_str());
        let error = call(&add(long, "eth0"), CONF).unwrap_err();
        assert!(error.to_string().contains("at most 239"), "{error}");
        let mut env = add(long, "eth0");
        env[0].1 = "DEL";
        assert!(call(&env, CONF).is_ok(), "there is nothing, and DEL may say so");
    }

    fn spared(fields: &str) -> Result<Vec<String>, CniError> {
        let node = Node::parse(format!("{{{fields}}}").as_bytes()).unwrap();
        let list = valid_attachments(&node)?;
        Ok(list.into_iter().map(|a| format!("{}/{}", a.container, a.ifname)).collect())
    }

    #[test]
    fn gc_reads_the_attachments_to_spare() {
        let one = r#"[{"containerID":"c1","ifname":"eth0"}]"#;
        let two = r#"[{"ContainerId":"c2","IFName":"eth0"}]"#;
        let (new, old) = ("cni.dev/valid-attachments", "cni.dev/attachments");
        let of = |text: String| spared(&text).unwrap().join(" ");
        assert_eq!(of(format!(r#""{new}":{one}"#)), "c1/eth0");
        assert_eq!(of(format!(r#""{old}":{two}"#)), "c2/eth0");
        assert_eq!(of(format!(r#""{new}":{one},"{old}":{two}"#)), "c1/eth0 c2/eth0");
        assert_eq!(of(format!(r#""{new}":null,"{old}":{two}"#)), "c2/eth0");
        // A Go runtime without containers sends null.
        assert_eq!(of(format!(r#""{new}":null"#)), "");
        assert_eq!(of(format!(r#""{new}":[]"#)), "");
        assert_eq!(spared("").unwrap_err().code(), 7);
        assert_eq!(spared(&format!(r#""{new}":{{}}"#)).unwrap_err().code(), 6);
        assert_eq!(spared(&format!(r#""{new}":["c1"]"#)).unwrap_err().code(), 6);
    }
}
