//! Expressions that would exhaust the stack, the memory or the CPU.

use serde_json::{Value, json};
use skiff_cel::{Bindings, Budget, Env, EvalError};

use crate::{assert_fails, env, run};

const COST_LIMIT: &str = "actual cost limit exceeded";

/// Half of what a worker thread has.
fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(1 << 20).spawn(test);
    thread.expect("starts").join().expect("passes");
}

/// The text before and after an expression that nests it one level deeper.
const NESTINGS: [(&str, &str); 13] = [
    ("(", ")"),
    ("[", "]"),
    ("{1: ", "}"),
    ("Object{a: ", "}.a"),
    ("dyn(", ")"),
    ("-(", ")"),
    ("", " + 1"),
    ("false ? 0 : ", ""),
    ("true && dyn(", ")"),
    ("[1].map(x, ", ")"),
    ("[1].all(x, dyn(", "))"),
    ("optional.none().orValue(", ")"),
    ("object[", "]"),
];

#[test]
fn nesting_is_evaluated_up_to_the_limit_and_rejected_beyond() {
    on_small_stack(|| {
        let env = env().with_patch_types();
        for (before, after) in NESTINGS {
            let nested =
                |levels| format!("{}object{}", before.repeat(levels), after.repeat(levels));
            let deepest = (1..200).rev().find_map(|levels| env.compile(&nested(levels), &[]).ok());
            let program = deepest.expect(before);
            assert!(program.source().len() >= nested(45).len(), "{before}");
            program.estimate_cost(&|_| 1);
            let result = program
                .eval(&mut Bindings::new().bind("object", &json!(1)), &mut Budget::default());
            assert!(
                matches!(result, Ok(_) | Err(EvalError::Failed(_) | EvalError::NoOverload(_))),
                "{before}"
            );
            assert_fails(run(&env, &nested(3_000), &json!(1)), "recursion limit exceeded");
        }
    });
}

#[test]
fn long_flat_expressions_work() {
    on_small_stack(|| {
        for (source, expected) in [
            (format!("[{}1].size()", "1,".repeat(45_000)), json!(45_001)),
            (format!("{}true", "object<0||".repeat(9_000)), json!(true)),
            (format!("{}true", "!".repeat(90_001)), json!(false)),
            (format!("[{}[1]].size()", "[],".repeat(30_000)), json!(30_001)),
        ] {
            assert_eq!(run(&env(), &source, &json!(1)), Ok(expected));
        }
        assert_fails(run(&env(), &"1".repeat(100_001), &Value::Null), "size exceeds limit");
    });
}

#[test]
fn chains_of_variables_are_bounded() {
    on_small_stack(|| {
        for (before, after) in [("", ""), ("[1].map(x, ", ")[0]"), ("[1].all(x, dyn(", "))")] {
            let mut env = env();
            env.define("v0", "true").expect("compiles");
            let define = |env: &mut Env, n: usize| {
                env.define(&format!("v{}", n + 1), &format!("{before}variables.v{n}{after}"))
            };
            let last = (0..1_000).find(|n| define(&mut env, *n).is_err()).expect("has a limit");
            assert!(last > 50, "{last}");
            assert_eq!(
                run(&env, &format!("variables.v{}", last - 1), &Value::Null),
                Ok(json!(true))
            );
        }
        let levels = ("[".repeat(40), "]".repeat(40));
        let source = format!("[1]{}", format!(".map(x, dyn({}x{}))", levels.0, levels.1).repeat(5));
        assert_fails(run(&env(), &source, &Value::Null), "nested more than 100 levels");
    });
}

#[test]
fn compilation_is_bounded() {
    let doubling = format!("[1]{}", ".map(x, {x: x})".repeat(60));
    assert_fails(run(&env(), &doubling, &Value::Null), "too complex");
    let patterns = format!("{}true", "''.matches('(a{100}){100}') || ".repeat(1_000));
    assert_fails(run(&env(), &patterns, &Value::Null), "regular expressions are too large");
}

/// Defines a test of an expression that must stop at the cost limit.
macro_rules! stops {
    ($($name:ident: $source:expr,)*) => {$(
        #[test]
        fn $name() {
            let object = json!({"list": (0..20_000).collect::<Vec<_>>(), "text": "a".repeat(500_000)});
            assert_fails(run(&env(), &$source, &object), COST_LIMIT);
        }
    )*};
}

fn doubled(start: &str, step: &str) -> String {
    format!("[{start}]{}", format!(".map(x, dyn({step}))").repeat(60))
}

stops! {
    nested_loops_stop: "object.list.all(a, object.list.all(b, object.list.all(c, true)))",
    loops_without_cost_stop: "object.list.all(a, !object.list.exists_one(b, false))",
    ignored_errors_stop: "object.list.all(a, object[object.text] || true)",
    doubling_a_string_stops: doubled("'a'", "x + x"),
    doubling_a_list_stops: doubled("[1]", "x + x"),
    comparing_shared_values_stops: doubled("1", "[x, x]") + ".all(x, x == x)",
    returning_shared_values_stops: doubled("1", "[x, x]"),
    flattening_shared_values_stops: doubled("1", "[x, x]") + ".flatten(99)",
    formatting_shared_values_stops: format!("'%s'.format({})", doubled("1", "[x, x]")),
    a_huge_range_stops: "lists.range(9000000000000000000)",
    a_huge_replacement_stops: "object.text.replace('a', object.text)",
    a_huge_join_stops: "object.list.map(n, object.text).join()",
    counting_characters_stops: "object.list.all(a, object.list.all(b, size(object.text) > 0))",
    a_slow_pattern_stops: "object.text.matches('(a?){999}b')",
    quadratic_searches_stop: "object.text.findAll('.*b|a')",
    compiling_patterns_stops: "object.list.all(n, !''.matches('a{999}' + string(n)))",
}

#[test]
fn ordinary_work_on_a_large_object_is_allowed() {
    let item = |n| json!({"name": format!("item-{n}.example.com"), "port": n, "tags": ["a", "b"]});
    let object = json!((0..10_000).map(item).collect::<Vec<_>>());
    for source in [
        "object == object",
        "object.all(x, x.name.matches('^[a-z0-9]([-a-z0-9.]{0,61}[a-z0-9])?$') && x.port >= 0)",
        "object.map(x, x.name).join(',').size() > 0",
        "object.slice(0, 300).all(a, object.slice(0, 300).exists_one(b, a.port == b.port))",
    ] {
        assert_eq!(run(&env(), source, &object), Ok(json!(true)), "{source}");
    }
}
