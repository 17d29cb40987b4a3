use super::*;

fn deployment() -> Value {
    json!({"kind": "Deployment", "spec": {"template": {"spec": {
        "initContainers": [{"name": "init"}],
        "containers": [{"name": "a", "env": [{"name": "X", "value": "1"}]}, {"name": "b"}]}}}})
}

#[test]
fn images_of_containers_by_name() {
    let mut object = deployment();
    image::edit(&mut object, &["b=x:2".into(), "init=y".into()]).expect("found");
    let spec = &object["spec"]["template"]["spec"];
    assert_eq!(
        (&spec["containers"][1]["image"], &spec["initContainers"][0]["image"]),
        (&json!("x:2"), &json!("y"))
    );
    assert_eq!(spec["containers"][0].get("image"), None);
    image::edit(&mut object, &["*=z".into()]).expect("found");
    assert_eq!(object["spec"]["template"]["spec"]["containers"][0]["image"], "z");
    let missing = image::edit(&mut object, &["c=x".into()]).expect("a workload");
    assert_eq!(missing[0].to_string(), "unable to find container named \"c\"");
    assert!(image::edit(&mut json!({"kind": "ConfigMap"}), &["c=x".into()]).is_err());
}

#[test]
fn variables_come_change_and_go() {
    let mut container = json!({"env": [{"name": "X", "value": "1"}, {"name": "Y", "value": "2"}]});
    let new = [json!({"name": "X", "value": "3"}), json!({"name": "Z", "value": "4"})];
    let kept = env::update(&mut container, &new, &[], false).expect_err("X is there").to_string();
    assert_eq!(kept, "'X' already has a value (1), and --overwrite is false");
    env::update(&mut container, &new, &["Y"], true).expect("changes");
    assert_eq!(container, json!({"env": new}));
    env::update(&mut container, &[], &["X", "Z"], true).expect("changes");
    assert_eq!(container, json!({}));
}

#[test]
fn patterns_amounts_and_labels() {
    for (name, pattern, expected) in
        [("web", "*", true), ("web-1", "web*", true), ("web", "w*b", true), ("web", "x*", false)]
    {
        assert_eq!(fits(name, pattern), expected, "{name} {pattern}");
    }
    assert_eq!(
        Value::from(resources::amounts("cpu=1,memory=2Gi").expect("reads")),
        json!({"cpu": "1", "memory": "2Gi"})
    );
    assert!(resources::amounts("cpu=much").is_err() && resources::amounts("cpu").is_err());
    assert_eq!(pairs("a=b,c=d").expect("reads"), json!({"a": "b", "c": "d"}));
    assert!(pairs("a").is_err());
}
