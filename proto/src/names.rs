//! DNS names, labels and keys. Each check returns the problems in kube-apiserver's words, and
//! none if the text is valid.

const LABEL_MAX: usize = 63;
const SUBDOMAIN_MAX: usize = 253;
const LABEL_1123: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const SUBDOMAIN_1123: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const SEARCH_DOMAIN: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')";
const LABEL_1035: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
const QUALIFIED: &str = "name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
const QUALIFIED_SHAPE: &str = "a qualified name must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]') with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')";
const LABEL_VALUE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";
const WILDCARD: &str = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character (e.g. '*.example.com', regex used for validation is '\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const CONFIG_KEY: &str = "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')";

fn too_long(bytes: usize) -> String {
    format!("must be no more than {bytes} bytes")
}

fn lower(b: u8) -> bool {
    b.is_ascii_lowercase() || b.is_ascii_digit()
}

/// Starts and ends with `edge`, and `inner` or `edge` between.
fn shaped(text: &str, edge: fn(u8) -> bool, inner: &[u8]) -> bool {
    let bytes = text.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else { return false };
    edge(*first) && edge(*last) && bytes.iter().all(|b| edge(*b) || inner.contains(b))
}

fn is_label(text: &str) -> bool {
    shaped(text, lower, b"-")
}

fn faults(long: bool, max: usize, shape: bool, explanation: &str) -> Vec<String> {
    let mut faults = Vec::new();
    if long {
        faults.push(too_long(max));
    }
    if !shape {
        faults.push(explanation.to_owned());
    }
    faults
}

pub fn dns_label(text: &str) -> Vec<String> {
    let explanation = if is_subdomain(text) { "must not contain dots" } else { LABEL_1123 };
    faults(text.len() > LABEL_MAX, LABEL_MAX, is_label(text), explanation)
}

pub fn dns_1035_label(text: &str) -> Vec<String> {
    let shape = is_label(text) && text.as_bytes()[0].is_ascii_lowercase();
    faults(text.len() > LABEL_MAX, LABEL_MAX, shape, LABEL_1035)
}

pub fn subdomain(text: &str) -> Vec<String> {
    let shape = text.split('.').all(is_label);
    faults(text.len() > SUBDOMAIN_MAX, SUBDOMAIN_MAX, shape, SUBDOMAIN_1123)
}

/// True for an RFC 1123 subdomain, such as the name of a node.
pub fn is_subdomain(text: &str) -> bool {
    text.len() <= SUBDOMAIN_MAX && text.split('.').all(is_label)
}

/// A resolver takes underscores, which names of objects must not have.
pub fn search_domain(text: &str) -> Vec<String> {
    let fits = |label: &str| is_label(&label.strip_prefix('_').unwrap_or(label).replace('_', "-"));
    faults(text.len() > SUBDOMAIN_MAX, SUBDOMAIN_MAX, text.split('.').all(fits), SEARCH_DOMAIN)
}

pub fn wildcard_subdomain(text: &str) -> Vec<String> {
    let shape = text.strip_prefix("*.").is_some_and(|rest| rest.split('.').all(is_label));
    faults(text.len() > SUBDOMAIN_MAX, SUBDOMAIN_MAX, shape, WILDCARD)
}

fn qualified_part(text: &str) -> bool {
    shaped(text, |b| b.is_ascii_alphanumeric(), b"-_.")
}

/// A label key: a name, perhaps after a DNS prefix and `/`.
pub fn qualified_name(text: &str) -> Vec<String> {
    let (prefix, name) = match text.split_once('/') {
        None => (None, text),
        Some((_, rest)) if rest.contains('/') => return vec![QUALIFIED_SHAPE.to_owned()],
        Some((prefix, name)) => (Some(prefix), name),
    };
    let mut found = Vec::new();
    match prefix {
        Some("") => found.push("prefix part must be non-empty".to_owned()),
        Some(prefix) => {
            found.extend(subdomain(prefix).into_iter().map(|f| format!("prefix part {f}")));
        }
        None => {}
    }
    if name.is_empty() {
        found.push("name part must be non-empty".to_owned());
    } else if name.len() > LABEL_MAX {
        found.push(format!("name part {}", too_long(LABEL_MAX)));
    }
    if !qualified_part(name) {
        found.push(QUALIFIED.to_owned());
    }
    found
}

pub fn label_value(text: &str) -> Vec<String> {
    let shape = text.is_empty() || qualified_part(text);
    faults(text.len() > LABEL_MAX, LABEL_MAX, shape, LABEL_VALUE)
}

/// A key of a ConfigMap or a Secret: a file name.
pub fn config_key(text: &str) -> Vec<String> {
    let shape =
        !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    let mut found = faults(text.len() > SUBDOMAIN_MAX, SUBDOMAIN_MAX, shape, CONFIG_KEY);
    match text {
        "." => found.push("must not be '.'".to_owned()),
        ".." => found.push("must not be '..'".to_owned()),
        text if text.starts_with("..") => found.push("must not start with '..'".to_owned()),
        _ => {}
    }
    found
}
