//! A built-in kind is one file. `widget` is such a file, and no other code knows of it. A real API
//! server, the real controllers and the `skiff` program show what follows from it.

use std::future::Future;
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_apiserver::authn::User;
use skiff_apiserver::{Config, Core};
use skiff_client::grpc::Server;
use skiff_client::kubeconfig::Kubeconfig;
use skiff_client::{Api, Target};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};
use skiff_kit::tls::Acceptor;
use skiff_store::Store;
use skiff_test_support::wait;

/// What would be `lib/kinds/src/builtin/example/widget.rs`.
mod widget {
    use serde_json::Value;
    use skiff_kinds::builtin::shared::meta::OBJECT_META;
    use skiff_kinds::columns::{Column, Columns, name};
    use skiff_kinds::path::Path;
    use skiff_kinds::validation::{Errors, text};
    use skiff_kinds::{DefaultRoles, FieldError, Kind, Rules, tables};

    pub static KIND: Kind = Kind {
        resource: skiff_proto::Resource::new("example.k8s.io", "v1", "widgets"),
        kind: "Widget",
        singular: "widget",
        short_names: &["wd"],
        categories: &[],
        namespaced: true,
        subresources: &[],
        fields: &WIDGET,
        columns: &COLUMNS,
        defaults: |_| {},
        short_lived: false,
        rules: &Rules { validate, ..Rules::DEFAULT },
        default_roles: DefaultRoles::ViewReadsEditWrites,
        selectable: &[],
    };

    tables! {
        /// A thing of parts.
        static WIDGET = "Widget" {
            string("apiVersion"),
            string("kind"),
            1: object("metadata", &OBJECT_META),
            2: object("spec", &WIDGET_SPEC).or_empty(),
        }

        static WIDGET_SPEC = "WidgetSpec" {
            /// What it is painted with.
            1: text("colour", "Colour").one_of(&COLOUR).or("Blue"),
            2: objects("parts", &PART).keyed(&["name"]).merge("name"),
        }

        static PART = "Part" {
            1: string("name").required(),
        }
    }

    const COLOUR: &[&str] = &["Blue", "Red"];

    fn validate(widget: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = Path::ROOT.field("spec");
        errors.one_of(&spec.field("colour"), text(&widget["spec"], "colour"), COLOUR);
        errors.into_vec()
    }

    static COLUMNS: Columns = Columns {
        columns: &[Column::NAME, Column::text("Colour", "What it is painted with.")],
        cells: |widget, _| vec![name(widget), widget["spec"]["colour"].clone()],
    };
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kind_in_one_file_is_known_everywhere() {
    // What would be its line in `KINDS`.
    skiff_kinds::add_kind_for_test(&widget::KIND);
    let cluster = Cluster::start().await;
    cluster.ok("create namespace shop");
    cluster.ok("create configmap owner");
    let uid = cluster.ok("get configmap owner -o jsonpath={.metadata.uid}");
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid});
    let owned = json!({"name": "owned", "ownerReferences": [owner]});
    cluster.create(owned, json!({"parts": [{"name": "a"}]})).expect("is created");
    cluster.create(json!({"name": "alone"}), json!({"colour": "Red"})).expect("is created");

    // Rules, defaults and patches.
    let refused = cluster.create(json!({"name": "bad"}), json!({"colour": "Pink"}));
    has(&refused.expect_err("is refused"), &[r#"spec.colour: Unsupported value: "Pink""#]);
    assert_eq!(cluster.ok("get wd owned -o jsonpath={.spec.colour}"), "Blue");
    cluster.ok(r#"patch widget owned -p {"spec":{"parts":[{"name":"b"}]}}"#);
    assert_eq!(cluster.ok("get widget owned -o jsonpath={.spec.parts[*].name}"), "b a");

    // What people are shown.
    assert_eq!(cluster.table().await, "NAME    COLOUR\nalone   Red\nowned   Blue\n");
    has(&cluster.ok("describe widget alone"), &["Widget", "Colour:", "Red", "Events:"]);
    has(&cluster.ok("explain widgets"), &["A thing of parts."]);
    has(&cluster.ok("explain widgets.spec.colour"), &["What it is painted with.", "Blue", "Red"]);

    // Roles.
    cluster.ok("create rolebinding vera --clusterrole view --user vera");
    cluster.ok("create rolebinding ed --clusterrole edit --user ed");
    for may in ["list widgets --as vera", "delete widgets --as ed"] {
        until(may, || async { cluster.skiff(&format!("auth can-i {may}")).is_ok() }).await;
    }
    has(&cluster.skiff("delete widget alone --as vera").expect_err("only reads"), &["forbidden"]);

    // Quotas.
    cluster.ok("create quota few --hard count/widgets.example.k8s.io=2");
    let used = "get quota few -o jsonpath={.status.used.*}";
    until("the quota counts both", || async { cluster.ok(used) == "2" }).await;
    let refused = cluster.create(json!({"name": "third"}), json!({}));
    has(&refused.expect_err("is one too many"), &["exceeded quota"]);

    // Garbage collection, and the end of the namespace.
    let left = async |names: &str| cluster.ok("get widgets -o jsonpath={..metadata.name}") == names;
    cluster.ok("delete configmap owner");
    until("the owned one is collected", || left("alone")).await;
    cluster.ok("delete namespace shop --wait=false");
    until("the other goes with its namespace", || left("")).await;
}

#[track_caller]
fn has(said: &str, parts: &[&str]) {
    for part in parts {
        assert!(said.contains(part), "{part:?} is not in:\n{said}");
    }
}

async fn until<F: Future<Output = bool>>(what: &str, holds: impl Fn() -> F) {
    wait::until(what, async || holds().await).await;
}

/// A store, an API server and the controllers, in this process.
struct Cluster {
    api: Arc<dyn Api>,
    dir: tempfile::TempDir,
}

impl Cluster {
    async fn start() -> Self {
        skiff_kit::tls::install_provider();
        let dir = tempfile::tempdir().expect("a folder");
        let store = Store::open(skiff_store::Config::new("test", dir.path())).await.expect("opens");
        let core = Core::new(store, Config::default()).await.expect("starts");
        let api = core.as_user(User::new("admin", &["system:masters"]));
        let shutdown = core.config().shutdown.clone();

        let ca = Ca::load_or_create(dir.path(), "ca").expect("an authority");
        let request = Request {
            common_name: "admin".into(),
            organization: Some("system:masters".into()),
            ips: vec![[127, 0, 0, 1].into()],
            ..Request::default()
        };
        let identity = ca.issue(&request, LEAF_LIFETIME).expect("a certificate");
        let tls = Acceptor::new(&identity, &ca.cert_pem).expect("TLS");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let server = Server {
            url: format!("https://{}", listener.local_addr().expect("an address")),
            ca_pem: ca.cert_pem.clone(),
            cert_pem: identity.cert_pem,
            key_pem: identity.key_pem,
            tls_name: String::new(),
        };
        Kubeconfig::single("test", &server).write(&dir.path().join("kubeconfig")).expect("writes");
        tokio::spawn(skiff_apiserver::serve(core, listener, tls, shutdown.clone()));
        let config = skiff_controllers::Config::default();
        tokio::spawn(skiff_controllers::run(api.clone(), config, shutdown, Box::new(|| {})));
        Self { api, dir }
    }

    /// What the program prints, or what it says of its failure.
    fn skiff(&self, words: &str) -> Result<String, String> {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_skiff"));
        command.args(words.split(' ')).args(["-n", "shop", "--kubeconfig", "kubeconfig"]);
        let output = command.current_dir(&self.dir).output().expect("skiff starts");
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into()),
            false => Err(String::from_utf8_lossy(&output.stderr).into()),
        }
    }

    #[track_caller]
    fn ok(&self, words: &str) -> String {
        self.skiff(words).expect(words)
    }

    fn create(&self, metadata: Value, spec: Value) -> Result<String, String> {
        let widget = json!({"apiVersion": "example.k8s.io/v1", "kind": "Widget",
            "metadata": metadata, "spec": spec});
        std::fs::write(self.dir.path().join("widget.json"), widget.to_string()).expect("writes");
        self.skiff("create -f widget.json")
    }

    /// What `get` prints. The program has the columns of built-in kinds in itself, and was built
    /// without this kind. So its printing runs here.
    async fn table(&self) -> String {
        let resource = &widget::KIND.resource;
        let served = self.api.discover().await.expect("discovery");
        let info = served.iter().find(|info| info.resource == *resource).expect("is served");
        let list = self.api.list(&Target::all(resource, "shop"), &Default::default()).await;
        let items = list.expect("lists").items;
        let widgets: Vec<Value> = items.iter().map(|one| one.parse().expect("JSON")).collect();
        skiff_cli::columns::table(info, &widgets, Default::default(), SystemTime::now())
    }
}
