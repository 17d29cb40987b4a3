//! The fuzz target for the parser, the type checker, the cost estimate and the interpreter.

use serde_json::json;

use crate::{Bindings, Budget, Env, Type};

const BUDGET: u64 = 5_000;

const SEEDS: &[&str] = &[
    "has(o.a) && o.n * 2 % 3 - -1 >= 0x1f / 2 ? 1u + 2u : uint(1.5e3)",
    r#"[r'\d', "\u00e9\n\x41\101", '''a''', string(b'\xff' + bytes('a'))] // comment"#,
    "o.l.all(x, x > 0) || o.l.exists(i, x, i == x) || o.l.exists_one(x, x in [1, 2])",
    "o.l.map(x, x > 1, [x]).flatten(1).filter(x, x != 2).sort().reverse().distinct()",
    "o.a.transformMap(k, v, k + v).size() + [1, 2].slice(0, 1).sum() + lists.range(3).max()",
    "o.?a.?b.orValue('c') + {'k': 'v', ?'n': optional.none()}[?'k'].optMap(x, x).value()",
    "cel.bind(x, [?optional.of(1)], sets.contains(x, x) && type(x) == list && x.isSorted())",
    "o.s.substring(1, 3).replace('é', 'ab', 1).split('b', 2).join('-').charAt(1).indexOf('a', 0)",
    r"o.s.matches('^(?i)[a-z\\pL]+(b|\\d{1,3})*$') ? o.s.findAll('.', 2) : [o.s.find('[[:alpha:]]')]",
    "'%s %d %.2f %e %x %o %b'.format([[1], 2, 3.0, 4.0, 'a', 8, true]) + strings.quote(o.s)",
    "(timestamp('9999-12-31T23:59:59.5Z') - duration('1h2m3.5s')).getDayOfYear('+01:00')",
    "string(timestamp(0) - timestamp('0001-01-01T00:00:00Z')) + string(duration('-1ns').getHours())",
    "quantity('1.5Gi').add(1).sub(quantity('9e18')).asInteger() + int('-9223372036854775808')",
    "url('https://u:p@[::1]:80/a%20b?k=v&k=w#f').getQuery().k[0] + url('/a b').getEscapedPath()",
    "cidr('10.0.0.1/8').masked().containsIP(ip('::1')) || ip.isCanonical('fe80::1')",
    "semver('v1.2', true).compareTo(semver('1.2.3-rc.1+b')) < double('1e-3')",
    "format.dns1123Label().validate(o.s).or(format.named('datetime').value().validate('2024-01-01'))",
    "Object{spec: Object.spec{n: 1, ?m: o.?m}}",
    "[JSONPatch{op: 'add', path: jsonpatch.escapeKey('/'), value: o.l}]",
];

/// Evaluation ends within its budget, and parentheses change neither the result nor the cost.
#[test]
fn fuzz_cel() {
    let env = Env::new().variable("o", Type::Dyn).with_patch_types().with_bind();
    let object = json!({"a": {"b": "c"}, "l": [3, 1, 2], "n": 7, "s": "aébc"});
    let run = |source: &str| {
        let program = env.compile(source, &[]).ok()?;
        program.estimate_cost(&|_| u64::MAX);
        let mut budget = Budget::new(BUDGET);
        let result = program.eval(&mut Bindings::new().bind("o", &object), &mut budget);
        Some((result, budget.remaining()))
    };
    skiff_fuzz::check(2_000, SEEDS, |input| {
        let source = String::from_utf8_lossy(input);
        let Some(outcome) = run(&source) else { return false };
        // The parentheses may exceed the nesting limit.
        if let Some(again) = run(&format!("({source}\n)")) {
            assert_eq!(again, outcome);
        }
        true
    });
}
