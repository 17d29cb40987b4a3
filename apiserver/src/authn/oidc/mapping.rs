//! From the claims of a verified token to a user: claim mappings and validation rules. Pure.

use std::collections::HashSet;

use serde_json::{Value, json};
use skiff_cel::{Bindings, Budget, Env, EvalError, Program, RUNTIME_BUDGET, Type};
use skiff_kinds::path::Path;
use skiff_kinds::validation::Errors;
use skiff_proto::names;

use super::config::{ClaimMapping, ClaimRule, ExtraMapping, Jwt};
use crate::authn::{AUTHENTICATED, UNAUTHENTICATED, User};

const CLAIMS: &str = "claims";
const USER: &str = "user";
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";
/// Signs of an escaped field name, which would silently select nothing.
const ESCAPES: [&str; 5] = ["__dot__", "__slash__", "__dash__", "__underscores__", ".__"];
const BOTH_SET: &str = "claim and expression can't both be set";
const NEITHER_SET: &str = "claim or expression is required";

#[derive(Debug, thiserror::Error)]
pub enum MappingError {
    #[error("the {0} must be a string")]
    NotAString(&'static str),
    #[error("{0} must be a string or a list of strings")]
    NotStrings(String),
    #[error("the username is empty")]
    EmptyUsername,
    #[error("email not verified")]
    EmailNotVerified,
    #[error("claim {0:?} is a distributed claim, which is not supported")]
    Distributed(String),
    #[error("required claim {claim:?} must be {value:?}")]
    RequiredClaim { claim: String, value: String },
    #[error("expression '{expression}' cannot be evaluated: {error}")]
    Eval { expression: String, error: EvalError },
    #[error("validation expression '{expression}' failed: {message}")]
    Rule { expression: String, message: String },
}

pub struct Mapping {
    required_claims: Vec<(String, String)>,
    claim_rules: Vec<Rule>,
    username: Source,
    groups: Source,
    uid: Source,
    extra: Vec<(String, Program)>,
    user_rules: Vec<Rule>,
}

struct Rule {
    program: Program,
    message: String,
}

/// Where one attribute of the user comes from.
enum Source {
    None,
    Claim { name: String, prefix: String },
    Expression(Program),
}

impl Mapping {
    /// The result must not be used if `errors` has grown.
    pub fn compile(jwt: &Jwt, path: &Path<'_>, errors: &mut Errors) -> Self {
        let env = Env::new().variable(CLAIMS, Type::map(Type::Dyn));
        let mut compiler = Compiler { env, errors };
        let (required_claims, claim_rules) =
            compiler.claim_rules(&jwt.claim_validation_rules, &path.field("claimValidationRules"));

        let (mappings, parent) = (&jwt.claim_mappings, path.field("claimMappings"));
        let username_path = parent.field("username");
        if mappings.username.claim.is_empty() && mappings.username.expression.is_empty() {
            compiler.errors.required(&username_path, NEITHER_SET);
        }
        let username = compiler.source(&mappings.username, true, &username_path);
        let groups = compiler.source(&mappings.groups, true, &parent.field("groups"));
        let uid = compiler.source(&mappings.uid, false, &parent.field("uid"));
        let extra = compiler.extra(&mappings.extra, &parent.field("extra"));
        if let Source::Expression(program) = &username
            && program.selects(CLAIMS, "email")
            && !(claim_rules.iter().map(|rule| &rule.program))
                .chain(extra.iter().map(|(_, program)| program))
                .chain([program])
                .any(|program| program.selects(CLAIMS, "email_verified"))
        {
            let why = "claims.email_verified must be used in claimMappings.username.expression or claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression";
            compiler.errors.invalid(&username_path.field("expression"), program.source(), why);
        }

        compiler.env = Env::new().variable(USER, user_type());
        let (list, mut user_rules) = (path.field("userValidationRules"), Vec::new());
        for (index, rule) in jwt.user_validation_rules.iter().enumerate() {
            compiler.add_rule(&mut user_rules, &rule.expression, &rule.message, &list.index(index));
        }
        Self { required_claims, claim_rules, username, groups, uid, extra, user_rules }
    }

    pub fn user(&self, mut claims: Value) -> Result<User, MappingError> {
        if let Some((claim, value)) = self.required_claims.iter().find(|(c, v)| claims[c] != *v) {
            return Err(MappingError::RequiredClaim { claim: claim.clone(), value: value.clone() });
        }
        numbers_to_doubles(&mut claims);
        let mut budget = Budget::new(RUNTIME_BUDGET);
        let mut scope = Scope { name: CLAIMS, value: &claims, budget: &mut budget };
        scope.check(&self.claim_rules)?;
        let mut user = self.map(&mut scope)?;
        if !self.user_rules.is_empty() {
            let User { name, uid, groups, extra } = &user;
            let info = json!({"username": name, "uid": uid, "groups": groups, "extra": extra});
            Scope { name: USER, value: &info, budget: &mut budget }.check(&self.user_rules)?;
        }
        if !user.is_anonymous() && !user.in_group(AUTHENTICATED) && !user.in_group(UNAUTHENTICATED)
        {
            user.groups.push(AUTHENTICATED.to_owned());
        }
        Ok(user)
    }

    fn map(&self, scope: &mut Scope<'_>) -> Result<User, MappingError> {
        let claims = scope.value;
        let username = scope.string(&self.username, "username")?;
        if username.is_empty() {
            return Err(MappingError::EmptyUsername);
        }
        if self.username.claim() == Some("email")
            && claims.get("email_verified").is_some_and(|verified| *verified != true)
        {
            return Err(MappingError::EmailNotVerified);
        }
        if let Some(claim) = self.groups.claim()
            && claims.get(claim).is_none()
            && claims["_claim_names"].get(claim).is_some()
        {
            return Err(MappingError::Distributed(claim.to_owned()));
        }
        let groups = strings(scope.read(&self.groups)?, "groups")?;
        let mut user = User {
            name: self.username.prefixed(&username),
            groups: groups.iter().map(|group| self.groups.prefixed(group)).collect(),
            ..User::default()
        };
        if !matches!(self.uid, Source::None) {
            user.uid = scope.string(&self.uid, "uid")?;
        }
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            user.extra.insert(CREDENTIAL_ID.to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, program) in &self.extra {
            let values = strings(scope.eval(program)?, key)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        Ok(user)
    }
}

impl Source {
    fn claim(&self) -> Option<&str> {
        match self {
            Self::Claim { name, .. } => Some(name),
            _ => None,
        }
    }

    fn prefixed(&self, value: &str) -> String {
        match self {
            Self::Claim { prefix, .. } => format!("{prefix}{value}"),
            _ => value.to_owned(),
        }
    }
}

/// The one variable that expressions see.
struct Scope<'a> {
    name: &'static str,
    value: &'a Value,
    budget: &'a mut Budget,
}

impl Scope<'_> {
    fn eval(&mut self, program: &Program) -> Result<Value, MappingError> {
        let mut bindings = Bindings::new().bind(self.name, self.value);
        let result = program.eval(&mut bindings, self.budget);
        result.map_err(|error| MappingError::Eval { expression: program.source().into(), error })
    }

    fn check(&mut self, rules: &[Rule]) -> Result<(), MappingError> {
        for Rule { program, message } in rules {
            if self.eval(program)? != true {
                let expression = program.source().to_owned();
                return Err(MappingError::Rule { expression, message: message.clone() });
            }
        }
        Ok(())
    }

    fn read(&mut self, source: &Source) -> Result<Value, MappingError> {
        match source {
            Source::None => Ok(Value::Null),
            Source::Claim { name, .. } => Ok(self.value[name].clone()),
            Source::Expression(program) => self.eval(program),
        }
    }

    fn string(&mut self, source: &Source, of: &'static str) -> Result<String, MappingError> {
        match self.read(source)? {
            Value::String(text) => Ok(text),
            _ => Err(MappingError::NotAString(of)),
        }
    }
}

/// Null and empty strings stand for no value.
fn strings(value: Value, of: &str) -> Result<Vec<String>, MappingError> {
    let mut strings = match value {
        Value::Null => Vec::new(),
        Value::String(text) => vec![text],
        list => serde_json::from_value(list).map_err(|_| MappingError::NotStrings(of.into()))?,
    };
    strings.retain(|text| !text.is_empty());
    Ok(strings)
}

/// Expressions written for kube-apiserver expect every number in a claim to be a `double`.
fn numbers_to_doubles(value: &mut Value) {
    match value {
        Value::Number(number) => *value = number.as_f64().into(),
        Value::Array(items) => items.iter_mut().for_each(numbers_to_doubles),
        Value::Object(map) => map.values_mut().for_each(numbers_to_doubles),
        _ => {}
    }
}

fn user_type() -> Type {
    let strings = || Type::list(Type::String);
    let fields = [
        ("username", Type::String),
        ("uid", Type::String),
        ("groups", strings()),
        ("extra", Type::map(strings())),
    ];
    Type::object("kubernetes.UserInfo", fields)
}

struct Compiler<'a> {
    env: Env,
    errors: &'a mut Errors,
}

impl Compiler<'_> {
    fn compile(&mut self, source: &str, results: &[Type], path: &Path<'_>) -> Option<Program> {
        if source.is_empty() {
            self.errors.required(path, "");
            return None;
        }
        if ESCAPES.iter().any(|escape| source.contains(escape)) {
            let why = "escaped field names are not supported: use an index, as in claims['a.b']";
            self.errors.invalid(path, source, why);
            return None;
        }
        let program = self.env.compile(source, results);
        program.map_err(|error| self.errors.invalid(path, source, &error.to_string())).ok()
    }

    fn add_rule(&mut self, rules: &mut Vec<Rule>, source: &str, message: &str, path: &Path<'_>) {
        let path = path.field("expression");
        if rules.iter().any(|rule| rule.program.source() == source) {
            self.errors.duplicate(&path, source);
        } else if let Some(program) = self.compile(source, &[Type::Bool], &path) {
            rules.push(Rule { program, message: message.to_owned() });
        }
    }

    fn claim_rules(
        &mut self,
        rules: &[ClaimRule],
        list: &Path<'_>,
    ) -> (Vec<(String, String)>, Vec<Rule>) {
        let (mut required, mut compiled) = (Vec::new(), Vec::new());
        for (index, rule) in rules.iter().enumerate() {
            let path = list.index(index);
            match (rule.claim.as_str(), rule.expression.as_str()) {
                ("", "") => self.errors.required(&path, NEITHER_SET),
                (claim, "") => {
                    if !rule.message.is_empty() {
                        let why = "may not be specified when claim is set";
                        self.errors.invalid(&path.field("message"), &*rule.message, why);
                    }
                    if rules[..index].iter().any(|earlier| earlier.claim == claim) {
                        self.errors.duplicate(&path.field("claim"), claim);
                    }
                    required.push((claim.to_owned(), rule.required_value.clone()));
                }
                ("", expression) => {
                    if !rule.required_value.is_empty() {
                        let why = "may not be specified when expression is set";
                        let value = rule.required_value.as_str();
                        self.errors.invalid(&path.field("requiredValue"), value, why);
                    }
                    self.add_rule(&mut compiled, expression, &rule.message, &path);
                }
                (claim, _) => self.errors.invalid(&path, claim, BOTH_SET),
            }
        }
        (required, compiled)
    }

    fn source(&mut self, mapping: &ClaimMapping, takes_prefix: bool, path: &Path<'_>) -> Source {
        let (prefix, prefix_path) = (mapping.prefix.as_deref(), path.field("prefix"));
        if !takes_prefix && prefix.is_some() {
            self.errors.forbidden(&prefix_path, "only username and groups have a prefix");
        }
        match (mapping.claim.as_str(), mapping.expression.as_str()) {
            ("", "") => Source::None,
            (claim, "") => {
                if takes_prefix && prefix.is_none() {
                    let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                    self.errors.required(&prefix_path, why);
                }
                Source::Claim { name: claim.into(), prefix: prefix.unwrap_or_default().into() }
            }
            ("", expression) => {
                if let Some(prefix) = prefix {
                    let why = "may not be specified when expression is set";
                    self.errors.invalid(&prefix_path, prefix, why);
                }
                let program = self.compile(expression, &[], &path.field("expression"));
                program.map_or(Source::None, Source::Expression)
            }
            _ => {
                self.errors.invalid(path, "", BOTH_SET);
                Source::None
            }
        }
    }

    fn extra(&mut self, mappings: &[ExtraMapping], list: &Path<'_>) -> Vec<(String, Program)> {
        let (mut keys, mut compiled) = (HashSet::new(), Vec::new());
        for (index, ExtraMapping { key, value_expression }) in mappings.iter().enumerate() {
            let path = list.index(index);
            if let Some(why) = extra_key_error(key) {
                self.errors.invalid(&path.field("key"), key.as_str(), why);
            }
            if !keys.insert(key) {
                self.errors.duplicate(&path.field("key"), key.as_str());
            }
            let program = self.compile(value_expression, &[], &path.field("valueExpression"));
            compiled.extend(program.map(|program| (key.clone(), program)));
        }
        compiled
    }
}

fn extra_key_error(key: &str) -> Option<&'static str> {
    let (domain, rest) = key.split_once('/').unwrap_or_default();
    let is_path_byte = |b: u8| b.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&b);
    let is_under = |parent: &&str| format!(".{domain}").ends_with(*parent);
    if key != key.to_lowercase() {
        Some("must be lowercase")
    } else if !names::subdomain(domain).is_empty()
        || rest.is_empty()
        || !rest.bytes().all(is_path_byte)
    {
        Some("must be a domain-prefixed path (such as \"acme.io/foo\")")
    } else if [".k8s.io", ".kubernetes.io"].iter().any(is_under) {
        Some("k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use")
    } else {
        None
    }
}
