use serde_json::json;

use super::*;

const URL: &str = "https://issuer.test";

fn file(fields: Value) -> String {
    let mut document =
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration"});
    json_patch::merge(&mut document, &fields);
    document.to_string()
}

/// A valid issuer, changed by a merge patch.
fn jwt(patch: Value) -> Value {
    let mut jwt = json!({"issuer": {"url": URL, "audiences": ["skiff"]},
        "claimMappings": {"username": {"claim": "sub", "prefix": ""}}});
    json_patch::merge(&mut jwt, &patch);
    jwt
}

fn compile(configuration: &Configuration) -> Result<Vec<Arc<Issuer>>, ConfigError> {
    let service_account_issuers = vec!["https://cluster.test".to_owned()];
    Settings { algorithms: Vec::new(), service_account_issuers, limits: Limits::default() }
        .compile(configuration, &[])
}

#[track_caller]
fn assert_invalid(text: &str, expected: &str) {
    let result = Configuration::decode(text).and_then(|configuration| compile(&configuration));
    let message = result.err().expect("an error").to_string();
    assert!(message.contains(expected), "{expected:?} is not in {message:?}");
}

fn user(patch: Value, claims: Value) -> Result<User, String> {
    let configuration = Configuration::decode(&file(json!({"jwt": [jwt(patch)]})));
    let issuers = compile(&configuration.expect("decodes")).expect("compiles");
    issuers[0].mapping.user(claims).map_err(|error| error.to_string())
}

fn username_expression(source: &str) -> Value {
    json!({"claimMappings": {"username": {"claim": null, "prefix": null, "expression": source}}})
}

#[test]
fn an_invalid_issuer_is_reported_with_its_field() {
    let issuer = |fields: Value| json!({"issuer": fields});
    let mappings = |fields: Value| json!({"claimMappings": fields});
    let extra = |key: &str| mappings(json!({"extra": [{"key": key, "valueExpression": "'x'"}]}));
    let claim_rule = |rule: Value| json!({"claimValidationRules": [rule]});
    let user_rule = |source: &str| json!({"userValidationRules": [{"expression": source}]});
    for (patch, expected) in [
        (issuer(json!({"url": null})), "jwt[0].issuer.url: Required value"),
        (issuer(json!({"url": "http://issuer.test"})), "URL scheme must be https"),
        (issuer(json!({"url": "https://a:b@issuer.test"})), "username or password"),
        (issuer(json!({"url": "https://issuer.test/?a"})), "must not contain a query"),
        (issuer(json!({"url": "https://cluster.test"})), "issuer of service account tokens"),
        (issuer(json!({"discoveryURL": "https://issuer.test/"})), "must be different from URL"),
        (issuer(json!({"audiences": []})), "issuer.audiences: Required value"),
        (issuer(json!({"audiences": ["a", "b"]})), "must be MatchAny for multiple audiences"),
        (issuer(json!({"certificateAuthority": "x"})), "issuer.certificateAuthority: Invalid"),
        (issuer(json!({"egressSelectorType": "cluster"})), "egressSelectorType: Forbidden"),
        (issuer(json!({"audience": "a"})), "unknown field `audience`"),
        (mappings(json!({"username": null})), "claimMappings.username: Required value"),
        (mappings(json!({"groups": {"claim": "g"}})), "groups.prefix: Required value"),
        (mappings(json!({"uid": {"claim": "a", "expression": "'b'"}})), "can't both be set"),
        (username_expression("claims.sub +"), "username.expression: Invalid value"),
        (username_expression("claims.email"), "claims.email_verified must be used"),
        (extra("tenant"), "must be a domain-prefixed path"),
        (extra("example.com/Tenant"), "must be lowercase"),
        (extra("auth.k8s.io/tenant"), "reserved for Kubernetes use"),
        (claim_rule(json!({})), "claimValidationRules[0]: Required value"),
        (claim_rule(json!({"claim": "a", "message": "b"})), "[0].message: Invalid value"),
        (claim_rule(json!({"expression": "'text'"})), "must evaluate to bool"),
        (user_rule("claims.sub == 'a'"), "undeclared reference to 'claims'"),
        (user_rule("!has(user.extra.a__dot__b)"), "escaped field names are not supported"),
    ] {
        assert_invalid(&file(json!({"jwt": [jwt(patch)]})), expected);
    }
}

#[test]
fn an_invalid_file_is_reported() {
    let anonymous = |enabled: bool, path: &str| {
        file(json!({"anonymous": {"enabled": enabled, "conditions": [{"path": path}]}}))
    };
    assert_invalid("{}", "kind AuthenticationConfiguration");
    assert_invalid("jwt: [", "cannot parse the file");
    assert_invalid(&file(json!({"kind": "Policy"})), "kind AuthenticationConfiguration");
    assert_invalid(&file(json!({"jwt": vec![jwt(json!({})); 2]})), "[1].issuer.url: Duplicate");
    assert_invalid(&anonymous(false, "/livez"), "enabled should be set to true");
    assert_invalid(&anonymous(true, "/api"), "anonymous.conditions[0].path: Unsupported value");
    for name in ["none", "HS256", "ES512", "EdDSA"] {
        assert!(algorithms(&[name.to_owned()]).is_err(), "{name}");
    }
}

#[test]
fn the_username_prefix_of_the_flags_depends_on_the_claim() {
    for (claim, prefix, expected) in [
        ("", "", "https://issuer.test#42"),
        ("", "-", "42"),
        ("email", "", "jane@example.com"),
        ("email", "oidc:", "oidc:jane@example.com"),
    ] {
        let flags = Flags {
            issuer_url: URL.into(),
            client_id: "skiff".into(),
            username_claim: claim.into(),
            username_prefix: prefix.into(),
            ..Flags::default()
        };
        let issuers = compile(&Configuration::from_flags(&flags).expect("flags")).expect("valid");
        let user = issuers[0].mapping.user(json!({"sub": "42", "email": "jane@example.com"}));
        assert_eq!(user.expect("a user").name, expected);
    }
}

#[test]
fn claims_of_the_wrong_shape_are_rejected() {
    let patch = json!({"claimMappings": {"username": {"claim": "email"},
        "groups": {"claim": "groups", "prefix": "g:"}}});
    let groups = |claims: Value| user(patch.clone(), claims).map(|user| user.groups.join(" "));
    let with = |key: &str, value: Value| groups(json!({"email": "a@b", key: value}));
    assert_eq!(with("groups", json!("dev")).as_deref(), Ok("g:dev system:authenticated"));
    assert_eq!(with("email_verified", json!(true)).as_deref(), Ok("system:authenticated"));
    for (result, expected) in [
        (groups(json!({})), "the username must be a string"),
        (groups(json!({"email": ""})), "the username is empty"),
        (with("email_verified", json!(false)), "email not verified"),
        (with("email_verified", json!("true")), "email not verified"),
        (with("groups", json!(["a", 1])), "groups must be a string or a list of strings"),
        (with("_claim_names", json!({"groups": "src1"})), "is a distributed claim"),
    ] {
        assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{result:?}");
    }
}

#[test]
fn a_rule_that_cannot_be_evaluated_rejects_the_token() {
    let patch = json!({"claimValidationRules": [{"expression": "claims.exp - 10.0 > claims.iat"}]});
    assert!(user(patch.clone(), json!({"sub": "a", "exp": 100, "iat": 0})).is_ok());
    let error = user(patch, json!({"sub": "a", "exp": 100})).expect_err("no iat");
    assert!(error.contains("no such key: iat"), "{error}");

    let cubic = "claims.l.all(a, claims.l.all(b, claims.l.all(c, a == c)))";
    let patch = json!({"claimValidationRules": [{"expression": cubic}]});
    let error = user(patch, json!({"sub": "a", "l": vec![1; 2000]})).expect_err("too costly");
    assert!(error.contains("cost limit exceeded"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_changed_file_is_reloaded_in_the_background() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("authentication.yaml");
    std::fs::write(&path, file(json!({}))).expect("writes");
    let oidc = Oidc::load(&Source::File(path.clone()), Vec::new(), Limits::default());
    let oidc = Arc::new(oidc.expect("loads"));
    std::fs::write(&path, file(json!({"jwt": [jwt(json!({}))]}))).expect("writes");
    let watching = tokio::time::timeout(RELOAD_INTERVAL * 2, oidc.clone().watch_file());
    assert!(watching.await.is_err());
    assert_eq!(oidc.issuers.read().len(), 1);
}
