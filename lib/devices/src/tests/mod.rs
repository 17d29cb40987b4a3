mod exhaustive;

use std::sync::Arc;

use serde_json::{Value, json};
use skiff_proto::model::device::{Allocation, DeviceClaim};
use skiff_proto::{Labels, Model};

use crate::{Budget, Failure, Inventory, Node};

fn parse<T: Model>(value: &Value) -> Arc<T> {
    Arc::new(T::from_value(value).expect("a valid object"))
}

/// A pool of one slice on the node `n1`, with further fields of the spec.
fn slice(pool: &str, mut spec: Value) -> Value {
    spec["driver"] = "gpu.test".into();
    if spec["pool"].is_null() {
        spec["pool"] = json!({"name": pool, "generation": 1, "resourceSliceCount": 1});
    }
    if spec["nodeSelector"].is_null() && spec["allNodes"].is_null() {
        spec["nodeName"] = "n1".into();
    }
    json!({"spec": spec})
}

fn inventory(slices: &[Value]) -> Inventory {
    let mut inventory = Inventory::default();
    inventory.set_class("any", Some(parse(&json!({"metadata": {"name": "any"}}))));
    for (index, slice) in slices.iter().enumerate() {
        inventory.set_slice(&index.to_string(), Some(parse(slice)));
    }
    inventory
}

fn devices(count: usize) -> Value {
    (0..count).map(|n| json!({"name": format!("d{n}"), "attributes": {"n": {"int": n}}})).collect()
}

fn option(count: usize, selector: &str) -> Value {
    let selectors =
        json!([{"cel": {"expression": selector.replace("$n", "device.attributes['gpu.test'].n")}}]);
    json!({"deviceClassName": "any", "allocationMode": "ExactCount", "count": count, "selectors": selectors})
}

fn claim(options: &[Value]) -> Value {
    let requests =
        options.iter().enumerate().map(|(n, one)| json!({"name": format!("r{n}"), "exactly": one}));
    json!({"requests": requests.collect::<Value>()})
}

fn allocate_all(inventory: &Inventory, claims: &[Value]) -> Result<Vec<Allocation>, Failure> {
    let claims: Vec<Arc<DeviceClaim>> = claims.iter().map(parse).collect();
    let specs: Vec<&DeviceClaim> = claims.iter().map(Arc::as_ref).collect();
    let labels = Labels::from([("rack".to_owned(), "a".to_owned())]);
    let selection =
        inventory.select(Node { name: "n1", labels: &labels }, &specs, &mut Budget::default())?;
    Ok(specs
        .iter()
        .enumerate()
        .map(|(n, spec)| selection.allocation(n, spec, &n.to_string()))
        .collect())
}

fn allocate(inventory: &Inventory, claim: &Value) -> Result<Allocation, Failure> {
    allocate_all(inventory, std::slice::from_ref(claim)).map(|mut all| all.remove(0))
}

fn names(allocation: &Allocation) -> Vec<&str> {
    allocation.devices.results.iter().map(|result| result.device.as_str()).collect()
}

#[test]
fn a_device_is_free_again_after_its_allocation_is_removed() {
    let mut inventory = inventory(&[slice("p", json!({"devices": devices(1)}))]);
    let claim = claim(&[option(1, "true")]);
    let first = allocate(&inventory, &claim).expect("an allocation");
    inventory.add_allocation(&first);
    assert_eq!(allocate(&inventory, &claim), Err(Failure::NoDevices));
    inventory.remove_allocation(&first);
    assert_eq!(allocate(&inventory, &claim), Ok(first));
}

#[test]
fn only_a_complete_and_valid_newest_generation_is_used() {
    let part = |generation: u8, device: &str| {
        let pool = json!({"name": "p", "generation": generation, "resourceSliceCount": 2});
        slice("p", json!({"pool": pool, "devices": [{"name": device}]}))
    };
    let result = |slices: &[Value]| allocate(&inventory(slices), &claim(&[option(2, "true")]));
    let updating = [part(1, "a"), part(1, "b"), part(2, "c")];
    assert_eq!(result(&updating), Err(Failure::IncompletePool("gpu.test/p".into())));
    assert_eq!(
        names(&result(&[part(1, "a"), part(2, "c"), part(2, "d")]).expect("an allocation")),
        ["c", "d"]
    );
    assert!(matches!(result(&[part(1, "a"), part(1, "a")]), Err(Failure::InvalidPool { .. })));
}

#[test]
fn an_allocation_is_limited_to_the_nodes_of_its_devices() {
    let rack = json!({"matchExpressions": [{"key": "rack", "operator": "In", "values": ["a"]}]});
    let only_n1 =
        json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
    for (spec, term) in [
        (json!({"devices": [{"name": "a"}]}), &only_n1),
        (json!({"allNodes": true, "devices": [{"name": "a"}]}), &Value::Null),
        (json!({"allNodes": true, "devices": [{"name": "a", "bindsToNode": true}]}), &only_n1),
        (json!({"nodeSelector": {"nodeSelectorTerms": [rack]}, "devices": [{"name": "a"}]}), &rack),
        (
            json!({"allNodes": false, "devices": [{"name": "a", "nodeName": "n2"}, {"name": "b", "nodeName": "n1"}]}),
            &only_n1,
        ),
    ] {
        let allocation =
            allocate(&inventory(&[slice("p", spec.clone())]), &claim(&[option(1, "true")]));
        assert_eq!(
            json!(allocation.expect("an allocation"))["nodeSelector"]["nodeSelectorTerms"][0],
            *term,
            "{spec}"
        );
    }
}

#[test]
fn a_share_is_rounded_up_to_what_the_policy_allows() {
    let range =
        json!({"default": "2Gi", "validRange": {"min": "1Gi", "step": "1Gi", "max": "4Gi"}});
    let values = json!({"default": "1", "validValues": ["1", "4"]});
    for (policy, wanted, expected) in [
        (&range, None, Some("2Gi")),
        (&range, Some("1"), Some("1Gi")),
        (&range, Some("2500Mi"), Some("3Gi")),
        (&range, Some("4097Mi"), None),
        (&values, Some("2"), Some("4")),
        (&values, Some("5"), None),
        (&Value::Null, None, Some("8Gi")),
    ] {
        let capacity = json!({"memory": {"value": "8Gi", "requestPolicy": policy}});
        let device = json!({"name": "a", "allowMultipleAllocations": true, "capacity": capacity});
        let mut option = option(1, "true");
        option["capacity"] = json!({"requests": wanted.map(|amount| json!({"memory": amount}))});
        let allocation =
            allocate(&inventory(&[slice("p", json!({"devices": [device]}))]), &claim(&[option]));
        let share = allocation
            .ok()
            .map(|all| all.devices.results[0].consumed_capacity["memory"].to_string());
        assert_eq!(share.as_deref(), expected, "{policy} {wanted:?}");
    }
}

#[test]
fn the_driver_gets_the_configuration_of_the_chosen_option() {
    let mut inventory = inventory(&[slice("p", json!({"devices": devices(1)}))]);
    let config =
        |requests: &[&str], n: u8| json!({"requests": requests, "opaque": {"parameters": n}});
    let class = json!({"metadata": {"name": "any"}, "spec": {"config": [config(&[], 0)]}});
    inventory.set_class("any", Some(parse(&class)));
    let mut options = [option(2, "true"), option(1, "true")];
    options[0]["name"] = "two".into();
    options[1]["name"] = "one".into();
    let claim = json!({
        "requests": [{"name": "r", "firstAvailable": options}],
        "config": [config(&["r/two"], 1), config(&["r/one"], 2), config(&["r"], 3), config(&[], 4)],
    });
    let given = allocate(&inventory, &claim).expect("an allocation").devices.config;
    let given: Vec<_> =
        given.iter().map(|one| format!("{} {}", one.source, one.opaque["parameters"])).collect();
    assert_eq!(given, ["FromClass 0", "FromClaim 2", "FromClaim 3", "FromClaim 4"]);
}

#[test]
fn large_claims_are_decided_without_trying_every_combination() {
    let inventory = inventory(&[slice("p", json!({"devices": devices(31)}))]);
    assert_eq!(
        allocate(&inventory, &claim(&[option(16, "true"), option(16, "true")])),
        Err(Failure::NoDevices)
    );
    let allocation = allocate(&inventory, &claim(&[option(16, "true"), option(1, "$n == 0")]))
        .expect("an allocation");
    assert_eq!(names(&allocation).last(), Some(&"d0"));
    assert_eq!(
        names(&allocate(&inventory, &claim(&vec![option(1, "true"); 31])).expect("an allocation"))
            .len(),
        31
    );
}

#[test]
fn a_search_that_explodes_ends() {
    let inventory = inventory(&[slice("p", json!({"devices": devices(64)}))]);
    let mut options = vec![option(1, "$n < 15"); 16];
    options.push(option(1, "true"));
    assert_eq!(allocate(&inventory, &claim(&options)), Err(Failure::TooManyCombinations));
}

#[test]
fn costly_selectors_are_evaluated_over_several_attempts() {
    let inventory = inventory(&[slice("p", json!({"devices": devices(8)}))]);
    let list = format!("{:?}", Vec::from_iter(0..40));
    let claim = claim(&[option(
        1,
        &format!("{list}.all(a, {list}.all(b, {list}.all(c, c >= 0))) && $n == 7"),
    )]);
    assert_eq!(allocate(&inventory, &claim), Err(Failure::CostlySelectors));
    let later = (0..8).find_map(|_| allocate(&inventory, &claim).ok());
    assert_eq!(names(&later.expect("an allocation")), ["d7"]);
}

#[test]
fn a_selector_that_fails_names_the_device() {
    let inventory = inventory(&[slice("p", json!({"devices": devices(1)}))]);
    let failure = allocate(&inventory, &claim(&[option(1, "device.attributes['gpu.test'].x")]))
        .expect_err("a failure");
    assert!(failure.ends_attempt());
    assert_eq!(
        failure.to_string(),
        "request r0: CEL runtime error on device gpu.test/p/d0: no such key: x"
    );
}
