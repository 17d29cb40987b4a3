"""Generates CRD schemas with rules, and writes of their objects."""

import copy

INT = {"type": "integer"}
TEXT = {"type": "string", "maxLength": 40}


def record(**properties):
    return {"type": "object", "properties": properties}


def array(items):
    return {"type": "array", "maxItems": 8, "items": items}


def keyed(items):
    return array(items) | {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}


def mapping(values):
    return {"type": "object", "maxProperties": 8, "additionalProperties": values}


def root(spec):
    return record(spec=spec)


def ruled(schema, *rules):
    return schema | {"x-kubernetes-validations": [rule if isinstance(rule, dict) else {"rule": rule} for rule in rules]}


ITEM = record(name=TEXT, n=ruled(INT, "self < 2", "self >= oldSelf")) | {"required": ["name"]}
UPDATES = ruled(
    record(
        spec=ruled(
            record(
                n=ruled(INT, {"rule": "self != 2", "reason": "FieldValueDuplicate"}, {"rule": "oldSelf.hasValue() || self == 0", "optionalOldSelf": True}),
                plain=array(ruled(INT, {"rule": "self < 2", "messageExpression": "self == 2 ? ' two ' : ''", "message": "large"})),
                set=ruled(array(INT) | {"x-kubernetes-list-type": "set"}, "self == oldSelf"),
                keyed=ruled(keyed(ITEM), {"rule": "size(self) < 2", "reason": "FieldValueForbidden"}),
                map=mapping(ruled(INT, {"rule": "self <= oldSelf", "messageExpression": "'was %d'.format([6 / oldSelf])"}, "self != 3")),
                open=ruled(record(n=INT) | {"x-kubernetes-preserve-unknown-fields": True}, "self.n > 1"),
                mode=TEXT | {"enum": ["a"]},
            ),
            {"rule": "has(self.n)", "reason": "FieldValueRequired", "fieldPath": ".n", "message": "set n"},
            {"rule": "!has(self.map) || !('a' in self.map)", "fieldPath": ".map['a']"},
        ),
        status=record(n=ruled(INT, "self >= oldSelf", "self < 3")),
    ),
    "self.kind == 'Widget' && self.metadata.name != '' && self.?spec.n.orValue(0) != 3",
)

UNBOUNDED = {"type": "array", "items": {"type": "string"}}
EMBEDDED = {"type": "object", "x-kubernetes-embedded-resource": True, "x-kubernetes-preserve-unknown-fields": True}
CHECKED = [
    ruled(INT, "self", {"rule": "true", "messageExpression": "self"}, {"rule": "true", "messageExpression": "x"}, {"rule": "true", "optionalOldSelf": False}),
    array(record(a=mapping(ruled(INT, "self == oldSelf")))),
    ruled(INT | {"default": 1}, "self > 1"),
    ruled(INT | {"default": 1}, {"rule": "oldSelf.hasValue()", "optionalOldSelf": True}),
    record(a=ruled(INT, "self > 1")) | {"default": {"a": 1}},
    ruled(record(a=record(), b=record()), "self.a == self.b"),
    ruled(EMBEDDED, "self.kind + self.metadata.generateName != ''", "has(self.metadata.labels)"),
    ruled(UNBOUNDED, "self.all(a, self.all(b, a == b))"),
    ruled(UNBOUNDED, "self.all(a, a.matches('^a+$'))"),
    ruled(UNBOUNDED, "self.all(a, a == 'a')", "size(self) < 5", "self == oldSelf"),
    UNBOUNDED | {"items": ruled({"type": "string"}, "self.contains('a')")},
    ruled(UNBOUNDED, {"rule": "true", "messageExpression": "self.filter(a, a.contains(a))[0]"}),
]


def numbers(rng):
    return rng.sample(range(4), rng.randrange(3))


FIELDS = {
    "n": lambda rng: rng.randrange(4),
    "plain": numbers,
    "set": numbers,
    "keyed": lambda rng: [{"name": name, "n": n} for name, n in zip(rng.sample("ab", 2), numbers(rng))],
    "map": lambda rng: dict(zip(rng.sample("ab", 2), numbers(rng))),
    "open": lambda rng: dict(zip(rng.sample("nx", 2), numbers(rng))),
    "mode": lambda rng: rng.choice("aab"),
}


def write(rng):
    old = {"spec": {name: make(rng) for name, make in FIELDS.items() if rng.random() < 0.5}, "status": {"n": rng.randrange(4)}}
    new = copy.deepcopy(old)
    choice = rng.random()
    if choice < 0.2:
        return {"new": new}
    if choice < 0.35:
        return {"old": old, "new": new | {"status": {"n": rng.randrange(4)}}, "status": True}
    for name in rng.sample(list(FIELDS), rng.randrange(3)):
        value = new["spec"].get(name)
        new["spec"][name] = value[::-1] if isinstance(value, list) and rng.random() < 0.5 else FIELDS[name](rng)
    return {"old": old, "new": new}


def generate(rng, count):
    return [(UPDATES, [write(rng) for _ in range(count * 2)])] + [(root(spec), []) for spec in CHECKED]
