"""Generates expressions from a typed grammar. A few have operands of the wrong type on purpose."""

import re

from schemas import INT, TEXT, array, keyed, mapping, record

PORT = record(name=TEXT, port=INT) | {"required": ["name"]}
SET = {"x-kubernetes-list-type": "set"}
SCHEMA = record(
    n=INT, absent=INT, ratio={"type": "number"}, on={"type": "boolean"}, text=TEXT, namespace=TEXT,
    none=TEXT | {"nullable": True}, either={"x-kubernetes-int-or-string": True, "maxLength": 20},
    day=TEXT | {"format": "date"}, at=TEXT | {"format": "date-time"}, wait=TEXT | {"format": "duration"}, data=TEXT | {"format": "byte"},
    numbers=array(INT), words=array(TEXT), set=array(INT) | SET, otherSet=array(INT) | SET, ports=keyed(PORT), labels=mapping(TEXT),
    groups=array(record(ports=keyed(PORT))), raw={"x-kubernetes-preserve-unknown-fields": True},
    **{"a-b": INT, "x.y/z": INT, "u__v": INT},
)
A, B = {"name": "a", "port": 1}, {"name": "b"}
OBJECT = {
    "n": 7, "ratio": 2, "on": True, "text": "Grüße, Welt", "namespace": "ns", "none": None, "either": "50%", "day": "2024-02-29",
    "at": "2024-03-31T01:30:00.25+02:00", "wait": "1 day 2h", "data": "aGkhIQ==", "numbers": [3, 1, 2, 3], "words": ["b", "", "a b"],
    "set": [1, 2, 3], "otherSet": [3, 1, 2], "ports": [A, B], "labels": {"a-b": "x", "k": ""}, "raw": {"x": 1},
    "groups": [{"ports": [A, B]}, {"ports": [B, A]}, {"ports": [B | {"port": 9}, {"name": "c"}]}], "a-b": 1, "x.y/z": 2, "u__v": 3,
}

# Alternatives are separated by " ; ". $name is an operand, and @a|b@ is a choice.
GRAMMAR = {
    "int": """0 ; 1 ; 2 ; -1 ; 3 ; 0x1F ; 9223372036854775807 ; -9223372036854775808 ; self.n ; self.absent ; self.a__dash__b ; self.x__dot__y__slash__z
        ; self.u__underscores__v ; ($int @+|-|*|/|%@ $int) ; $int - $int * $int ; -($int) ; size($@str|bytes|ints|map@) ; $@str|strs@.size() ; $ints[$@int|small@]
        ; int($@uint|double|number|time|duration@) ; ($bool ? $int : $int) ; $ints.@sum|min|max@() ; $ints.@indexOf|lastIndexOf@($int)
        ; $str.@indexOf|lastIndexOf@($part) ; $str.@indexOf|lastIndexOf@($part, $small) ; $optional.orValue($int) ; $optional.value()
        ; $time.get@FullYear|Month|Date|DayOfMonth|DayOfWeek|DayOfYear|Hours|Minutes|Seconds|Milliseconds@(@|'Europe/Berlin'|'-08:30'|'UTC'|'Mars'@)
        ; $duration.get@Hours|Minutes|Seconds|Milliseconds@() ; $quantity.asInteger() ; sign($quantity) ; $quantity.compareTo($quantity) ; $ip.family()
        ; $cidr.prefixLength() ; $semver.@major|minor|patch@() ; $semver.compareTo($semver) ; $ports[$small].port ; {1: 2, 3: 4}[$@int|dynamic@]""",
    "small": "0 ; 1 ; 2 ; 3 ; 5 ; -1",
    "uint": "0u ; 3u ; 18446744073709551615u ; ($uint @+|-|*|/|%@ $uint) ; uint($@int|double|number@) ; [$uint, $uint].sum()",
    "double": "0.0 ; -1.5 ; .25 ; 1e21 ; 1234567.891 ; 1e-7 ; self.ratio ; ($double @+|-|*|/@ $double) ; double($@int|uint|number@) ; $quantity.asApproximateFloat() ; [$double, $double].@sum|max@()",
    "number": "'12' ; '-3' ; '+4' ; '1.5' ; '1e3' ; ' 1' ; 'inf' ; 'NaN' ; '1e999' ; self.text ; string($@int|double@)",
    "bool": r"""true ; false ; self.on ; has(self.@n|absent|none|labels.k|labels.z|raw|missing@) ; !($bool) ; ($bool @&&|\|\|@ $bool) ; $bool || $bool && $bool
        ; ($@int|uint|double@ @<|<=|>|>=@ $@int|uint|double@) ; ($int @==|!=@ $int) ; ($str @==|<|>=@ $str) ; ($bytes @==|<@ $bytes) ; ($time @==|<@ $time) ; ($duration @!=|>@ $duration)
        ; ($dynamic @==|<|in@ $dynamic) ; ($ints == $ints) ; ($ports == $ports) ; ($map == $map) ; ($optional == $optional) ; ($int in $ints) ; ($part in $@strs|map@) ; ($@optional|time|str@ == null)
        ; (type($dynamic) == @int|string|list|map|null_type|double|google.protobuf.Duration@) ; bool(@'True'|'t'|'0'|self.text@) ; $str.@contains|startsWith|endsWith@($part)
        ; $str.matches($regex) ; matches($str, $regex) ; $ints.@all|exists|exists_one@(x, @x > $small|6 / (x - 1) > 2@) ; $ints.@all|exists|existsOne@(i, x, i < x) ; $map.@all|exists@(k, k > $part)
        ; $map.exists(k, v, k > v) ; $ports.exists(p, has(p.port)) ; $@ints|strs@.isSorted() ; sets.@contains|equivalent|intersects@($ints, $ints) ; $optional.hasValue() ; has(self.?labels.@k|z@)
        ; isURL($address) ; isIP($ipText) ; ip.isCanonical($ipText) ; isCIDR($cidrText) ; isQuantity($amount) ; isSemver($version@|, true@) ; $quantity.isInteger()
        ; $ip.is@Unspecified|Loopback|LinkLocalMulticast|LinkLocalUnicast|GlobalUnicast@() ; $cidr.containsIP($@ip|ipText@) ; $cidr.containsCIDR($@cidr|cidrText@) ; ($ip == $cidr.ip())
        ; $quantity.is@Less|Greater@Than($quantity) ; ($quantity == $quantity) ; $semver.is@Less|Greater@Than($semver) ; ($semver == $semver) ; ($url == $url) ; format.named(@'uuid'|'x'@).hasValue()""",
    "part": "'' ; 'a' ; 'e' ; 'ü' ; ',' ; 'ab' ; 'k' ; 'a-b' ; ' '",
    "regex": r"""'^[a-z]+$' ; '' ; 'a*' ; r'\w+' ; '(?i)^G' ; '[[:upper:]]' ; r'\pL{2}' ; '(' ; r'\s|,' ; $part + '?' ; 'a{2}' ; r'\bW' ; '.$'""",
    "str": r"""'' ; 'abab' ; ' A b\t' ; "\u00e9\x41\101\"" ; r'\d' ; '''a'b''' ; self.text ; self.@namespace|__namespace__@ ; self.none ; self.labels.k ; $map[$part] ; ($str + $str) ; $strs[$small]
        ; string($@int|uint|double|bool|bytes|time|duration|ip|cidr|dynamic@) ; $str.@lowerAscii|upperAscii|trim@() ; $str.charAt($small) ; $str.substring($small@|, $small@) ; $str.find($regex)
        ; $str.replace($part, $part@|, $small@) ; $strs.join(@|$part@) ; $strs.@min|max@() ; strings.quote($str) ; $url.get@Scheme|Host|Hostname|Port|EscapedPath@() ; self.?none.orValue($str)
        ; '%s and %%'.format([$@int|double|str|bytes|time|duration|ints|map|dynamic@]) ; '%@d|b|o|x|X@'.format([$@int|uint|dynamic@]) ; '%@f|.2f|.0f|e@'.format([$double]) ; '%@x|s %s|y|d@'.format([$str])""",
    "bytes": r"b'' ; b'a\xff' ; b'\303\251' ; self.data ; bytes($str) ; ($bytes + $bytes)",
    "time": "self.day ; self.at ; timestamp(@'2023-12-31T23:59:59.123Z'|'0001-01-01T00:00:00Z'|'9999-12-31T23:59:59Z'|'2024-01-01'|self.text@) ; timestamp($int) ; ($time @+|-@ $duration)",
    "duration": "self.wait ; duration(@'1h30m'|'-1.5s'|'0'|'1ns'|'.5ms'|'2562047h'|'1d'|self.text@) ; ($duration @+|-@ $duration) ; ($time - $time) ; [$duration, $duration].sum()",
    "ints": """[] ; [1, 2, 3] ; [2, 2,] ; self.numbers ; self.set ; self.otherSet ; [$int, $int] ; [?self.?@n|absent@, $int] ; ($ints + $ints) ; $ints.map(x, @|x > 1, @x * $small) ; $ints.filter(x, x != $int)
        ; $ints.@sort|reverse|distinct@() ; $ints.sortBy(x, -x) ; $ints.slice($small, $small) ; [$ints, $ints].flatten(@|1|0|-1@) ; lists.range($small) ; $ints.transformList(i, x, @|i > 0, @i + x)
        ; [$optional, $optional].unwrapOpt() ; optional.unwrap([$optional]) ; $ints.map(x, $ints.map(y, x + y).sum())""",
    "strs": """['a', 'b'] ; self.words ; [$str, $part] ; $str.split($part@|, $small@) ; $str.findAll($regex@|, $small@) ; $map.map(k, k).sort() ; $ports.map(p, p.name) ; $strs.sortBy(s, size(s))
        ; $url.getQuery()[?'k'].orValue([]) ; format.@dns1123Label|dns1123Subdomain|dns1035Label|dns1123LabelPrefix|dns1123SubdomainPrefix|dns1035LabelPrefix|qualifiedName|labelValue|uri|uuid|byte|date|datetime@().validate($name).orValue([])""",
    "name": "'a-1' ; '1.b' ; 'ab-' ; '' ; 'x.io/Y_z' ; '/p' ; 'aGk=' ; '2024-02-30' ; '2024-01-01T00:00:00Z' ; '123e4567-e89b-12d3-a456-426614174000'",
    "map": "{} ; {'k': 'v', 'a': ''} ; self.labels ; {$part: $str} ; {?'k': self.?@text|none@} ; $map.transformMap(k, v, @|v != '', @k + v) ; ['a', 'b', $part].transformMapEntry(i, s, {s: string(i)})",
    "ports": "self.ports ; self.groups[@0|1|2@].ports ; (self.groups[@0|1@].ports + self.groups[@1|2@].ports) ; $ports.filter(p, p.name != 'a')",
    "optional": """optional.none() ; self.?n ; self.?absent ; optional.@of|ofNonZeroValue@($int) ; $ints[?$small] ; $ints.@first|last@() ; $optional.or($optional) ; $optional.optMap(x, x + 1)
        ; $optional.optFlatMap(x, $ints[?x]) ; $ports[?$small].port ; self.?numbers[$small]""",
    "dynamic": """self.either ; dyn(null) ; dyn(1.0) ; dyn(3u) ; dyn(self).@n|missing|none@ ; dyn($@int|uint|double|str|bool|ints|map|duration@) ; ($dynamic + $dynamic) ; $dynamic[$@small|part@] ; [$int, $@str|dynamic@][0]
        ; ($bool ? $dynamic : $int) ; dyn(self).?@n|absent@.orValue($int) ; dyn(self).ports[?$small].port.orValue(0) ; dyn(self).labels[?$part].orValue('') ; dyn(self).ports.map(p, p.name)
        ; dyn(self).numbers.@filter|all@(x, x > $small) ; dyn(self).numbers.@sum|first|reverse|size@() ; (dyn(self).text @+|==@ $str) ; (dyn(self).on || $bool) ; dyn(self).?numbers.orValue([])""",
    "address": "'https://u:p\\x40example.com:8443/a b/%2f?k=1&k=a+b&x#f' ; '/p?k=%41' ; 'HTTP://[::1]:80' ; 'mailto:a' ; 'a/b' ; '' ; 'http://h/é' ; '//h/p' ; 'http://h:x/' ; 'http://h/%zz'",
    "url": "url($address)",
    "ipText": "'10.1.2.3' ; '0.0.0.0' ; '127.0.0.1' ; '224.0.0.9' ; '169.254.1.1' ; '255.255.255.255' ; '::1' ; 'FE80::1' ; 'ff02::1' ; '2001:db8:0:0:1::1' ; '::ffff:1.2.3.4' ; '01.2.3.4' ; 'fe80::1%eth0'",
    "ip": "ip($ipText) ; $cidr.ip()",
    "cidrText": "'10.0.0.0/8' ; '10.1.2.3/16' ; '0.0.0.0/0' ; '2001:db8::1/32' ; '10.0.0.0/33' ; '10.0.0.0/08' ; '10.0.0.0'",
    "cidr": "cidr($cidrText) ; $cidr.masked()",
    "amount": "'1' ; '0' ; '500m' ; '1000m' ; '1.5k' ; '1.5Gi' ; '2Ti' ; '1Pi' ; '-3e2' ; '1.0' ; '1x' ; ''",
    "quantity": "quantity($amount) ; $quantity.@add|sub@($@quantity|small@)",
    "version": "'1.2.3' ; '1.2.3+b' ; '1.2.3-rc.1' ; '1.2.3-rc.a' ; '1.10.0' ; 'v1.2' ; '01.02.03' ; '1' ; '1.2-x' ; '1.2.3-01'",
    "semver": "semver($version@|, true@)",
}
ALTERNATIVES = {name: re.split(r"\s+; ", text) for name, text in GRAMMAR.items()}
RESULTS = ["int", "uint", "double", "bool", "str", "bytes", "time", "duration", "ints", "strs", "map", "dynamic"]
MALFORMED = ["1 +", "(1", "'a", "1 = 2", "self.", "if", "has(self)", "[1].all(1, true)", "9223372036854775808", r"'\z'", "nobody", "f(1)", "1.x", "X{}", "1 ? 2 : 3", "1.all(x, x)"]
# Cases that the grammar rarely or never generates.
RARE = [
    "self.absent in []", "self.absent in dyn([])",
    "'%d'.format([self.text])", "'%X %f'.format([b'a', 1])", "'%s'.format([{'k': [self.?n]}])",
    "'%b %o %e %s'.format([true, self.either, 'NaN', null])", r"'%s'.format([b'\xff'])", "'%s'.format([{0.5: 1}])",
    "{1: 2}[dyn(null)]", "dyn(1.0).all(x, x)", "dyn('a').all(i, x, x)",
    "{}.sortBy(x, x)", "self.n.sortBy(x, x)", "self.labels.sortBy(x, x)", "dyn([2, 1]).sortBy(x, x)",
    "[self.?n.optFlatMap(x, dyn(self.?n)), self.?n]", "self.?n.optFlatMap(x, x)",
    "[].map(x, [x * x])", "[].map(x, x - x)", "[].map(x, x / x)",
    "[1.0, 0.0 / 0.0, 2.0].max()", "[dyn(2), dyn('a'), dyn(1)].isSorted()", "[dyn(2), dyn([1])].min()",
    "quantity('2') == quantity('1').add(1)", "quantity('2') != quantity('1').add(1)", "quantity('1').add(1) == quantity('2')",
    "timestamp('9999-12-31T23:59:59Z').getFullYear('+01:00')", "timestamp('0001-01-01T00:00:00Z').getDayOfWeek('-01:00')",
    "matches('a', '(')", "timestamp(dyn(9223372036854775807))",
]


def expand(rng, template, depth):
    def choose(match):
        return rng.choice(re.split(r"(?<!\\)\|", match[1])).replace("\\|", "|")

    def operand(match):
        name = rng.choice(RESULTS) if rng.random() < 0.02 else match[1]
        options = ALTERNATIVES[name]
        if depth <= 0 or rng.random() < 0.4:
            options = [option for option in options if "$" not in option.replace("$'", "")] or options[:1]
        text = expand(rng, rng.choice(options), depth - 1)
        return f"dyn({text})" if rng.random() < 0.03 else text

    return re.sub(r"\$([a-zA-Z]+)", operand, re.sub(r"@(.*?)@", choose, template))


def generate(rng, count):
    """Uses every alternative in turn."""
    templates = [template for name in RESULTS for template in ALTERNATIVES[name] if "$" in template or "self" in template]
    templates += [f"({template}).orValue(-1)" for template in ALTERNATIVES["optional"]]
    sources = [expand(rng, templates[n % len(templates)], rng.randrange(3)) for n in range(count)]
    return list(dict.fromkeys(MALFORMED + RARE + sources))
