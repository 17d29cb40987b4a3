//! Untyped objects, `variables`, `authorizer` and patches.

use std::cell::RefCell;

use serde_json::{Value, json};
use skiff_cel::{
    AccessRequest, Authorizer, Bindings, Budget, Decision, Env, EvalError, Program,
    ResourceAttributes, ServiceAccount, Type,
};

use crate::{assert_fails, env, run};

#[test]
fn plain_json_keeps_its_names_and_nulls() {
    let object = json!({"a-b": 1, "x__dash__y": 2, "none": null, "ratio": 0.5, "namespace": "n"});
    for (source, expected) in [
        ("object['a-b'] + object.x__dash__y", json!(3)),
        ("has(object.none) && object.none == null", json!(true)),
        ("object.ratio < 1 && object.namespace == 'n'", json!(true)),
        ("object.?missing.deeper", json!(null)),
        ("object.missing.deeper || true", json!(true)),
        ("object.filter(key, key.contains('-'))", json!(["a-b"])),
    ] {
        assert_eq!(run(&env(), source, &object), Ok(expected), "{source}");
    }
    assert_fails(run(&env(), "object.missing.deeper", &object), "no such key: missing");
    assert_fails(run(&env(), "object.spec", &Value::Null), "no such key: spec");
}

#[test]
fn compile_errors_show_the_place() {
    let spec = Type::object("Spec", [("replicas", Type::Int)]);
    let env = env().variable("spec", spec);
    let error =
        |source, results: &[Type]| env.compile(source, results).expect_err(source).to_string();
    assert_eq!(
        error("true &&\n spec.count > 1", &[]),
        "compilation failed: ERROR: <input>:2:6: undefined field 'count'\n |  spec.count > 1\n | .....^"
    );
    assert_eq!(error("object.enabled", &[Type::Bool]), "must evaluate to bool but got dyn");
    assert_eq!(
        error("spec.replicas", &[Type::String, Type::Null]),
        "must evaluate to one of [string null_type] but got int"
    );
    for hidden in
        ["authorizer", "variables", "Object{}", "jsonpatch.escapeKey('')", "cel.bind(a, 1, a)"]
    {
        assert!(error(hidden, &[]).contains("undeclared reference"), "{hidden}");
    }
    assert_eq!(run(&env.with_bind(), "cel.bind(a, 2, a * a)", &Value::Null), Ok(json!(4)));
}

#[test]
fn variables_are_typed_and_evaluated_once_on_first_use() {
    let mut env = env();
    env.define("count", "lists.range(1000).size()").expect("compiles");
    env.define("missing", "object.missing").expect("compiles");
    env.define("broken", "variables.later").expect_err("not defined yet");
    let program = env.compile("variables.count > 0 ? 1 : 0", &[Type::Int]).expect("compiles");
    let (object, mut budget) = (json!({}), Budget::new(1_500));
    let mut bindings = Bindings::new().bind("object", &object);
    for _ in 0..3 {
        assert_eq!(program.eval(&mut bindings, &mut budget), Ok(json!(1)));
    }
    assert_eq!(program.eval(&mut Bindings::new(), &mut budget), Err(EvalError::OutOfBudget));

    assert!(!program.uses("object"));
    assert!(env.compile("variables.missing", &[]).expect("compiles").uses("object"));
    for (source, expected) in [
        ("variables.count + ''", "found no matching overload for '_+_' applied to '(int, string)'"),
        ("variables.other", "undefined field 'other'"),
        ("variables.missing", "composited variable \"missing\" fails to evaluate: no such key"),
        ("variables.broken", "composited variable \"broken\" fails to compile"),
    ] {
        assert_fails(run(&env, source, &object), expected);
    }
}

#[test]
fn selected_fields_are_known() {
    let program = env().compile("object.?email.orValue('') != object.a.b", &[]).expect("compiles");
    let selected = ["email", "a", "b"].map(|field| program.selects("object", field));
    assert_eq!(selected, [true, true, false]);
}

/// Allows service accounts only.
#[derive(Default)]
struct Recorder(RefCell<Vec<AccessRequest>>);

impl Authorizer for Recorder {
    fn authorize(&self, account: Option<&ServiceAccount>, request: &AccessRequest) -> Decision {
        self.0.borrow_mut().push(request.clone());
        let reason = account.map(|account| format!("{}/{}", account.namespace, account.name));
        Decision { allowed: reason.is_some(), reason: reason.unwrap_or_default(), error: None }
    }

    fn request_resource(&self) -> ResourceAttributes {
        ResourceAttributes { resource: "pods".into(), name: "web".into(), ..Default::default() }
    }
}

#[test]
fn checks_reach_the_authorizer() {
    let recorder = Recorder::default();
    let eval = |source: &str| {
        let program = Env::new().with_authorizer().compile(source, &[]).expect(source);
        program.eval(&mut Bindings::new().authorizer(&recorder), &mut Budget::default())
    };
    let by_path = "authorizer.serviceAccount('ci', 'bot').path('/healthz').check('get')";
    assert_eq!(eval(&format!("{by_path}.reason()")), Ok(json!("ci/bot")));
    let own = "authorizer.requestResource.subresource('exec').check('create').allowed()";
    assert_eq!(eval(own), Ok(json!(false)));
    let full = "authorizer.group('apps').resource('deployments').namespace('a').name('b')\
                .fieldSelector('c=d').labelSelector('e').check('list').errored()";
    assert_eq!(eval(full), Ok(json!(false)));
    let exec = ResourceAttributes { subresource: "exec".into(), ..recorder.request_resource() };
    let deployments = ResourceAttributes {
        group: "apps".into(),
        resource: "deployments".into(),
        subresource: String::new(),
        namespace: "a".into(),
        name: "b".into(),
        field_selector: "c=d".into(),
        label_selector: "e".into(),
    };
    assert_eq!(
        recorder.0.take(),
        [
            AccessRequest::Path { verb: "get".into(), path: "/healthz".into() },
            AccessRequest::Resource { verb: "create".into(), attributes: exec },
            AccessRequest::Resource { verb: "list".into(), attributes: deployments },
        ]
    );
    assert_eq!(eval(&format!("[1, 2].all(n, {by_path}.allowed())")), Ok(json!(true)));
    assert_eq!(eval(&format!("[1, 2, 3].all(n, {by_path}.allowed())")), Err(EvalError::CostLimit));
    let invalid = eval("authorizer.serviceAccount('A', 'b').path('/').check('get').allowed()");
    assert_eq!(invalid, Err(EvalError::Failed("Invalid service account namespace".into())));
}

#[test]
fn patches_become_json() {
    let (env, object) = (env().with_patch_types(), json!({"names": ["a", "b"], "n": 2}));
    let apply = "Object{spec: Object.spec{replicas: object.n + 1, ?paused: object.?paused, \
                 containers: object.names.map(n, Object.spec.containers{name: n})}}";
    env.compile(apply, &[Type::apply_configuration()]).expect("has that type");
    let expected = json!({"spec": {"replicas": 3, "containers": [{"name": "a"}, {"name": "b"}]}});
    assert_eq!(run(&env, apply, &object), Ok(expected));

    let patch = "[JSONPatch{op: 'add', path: '/' + jsonpatch.escapeKey('a/~'), value: Object.spec{x: [1]}}, \
                 JSONPatch{op: 'move', from: '/a', path: '/b'}]";
    env.compile(patch, &[Type::list(Type::json_patch())]).expect("has that type");
    let expected = json!([
        {"op": "add", "path": "/a~1~0", "value": {"x": [1]}},
        {"op": "move", "from": "/a", "path": "/b"},
    ]);
    assert_eq!(run(&env, patch, &object), Ok(expected));

    for (source, expected) in [
        ("Object{spec: Object.status{}}", r#"type name "Object.status", expected "Object.spec""#),
        ("Object{data: {1: 'a'}}", "map key 1 is of type int, not string"),
        ("JSONPatch{op: 1}", "expected type of field 'op' is 'string' but provided type is 'int'"),
        ("JSONPatch{to: ''}", "undefined field 'to'"),
    ] {
        assert_fails(run(&env, source, &object), expected);
    }
}

#[test]
fn programs_can_be_shared_between_threads() {
    let program: Program = env().compile("'a'.matches('^a$')", &[]).expect("compiles");
    let eval = || program.eval(&mut Bindings::new(), &mut Budget::default());
    let result = std::thread::scope(|scope| scope.spawn(eval).join().expect("no panic"));
    assert_eq!(result, Ok(json!(true)));
}
