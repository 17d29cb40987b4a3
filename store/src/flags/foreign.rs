//! Flags of etcd's that have no meaning here: taken, so that what starts an etcd starts this,
//! and told of where something else is done than they ask for. Those that keep others out or put
//! files elsewhere are not among them: they are refused as unknown.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use super::values;

#[derive(Clone, Copy)]
enum Kind {
    Flag,
    Number,
    Duration,
    OneOf(&'static [&'static str]),
    Text,
}

struct Foreign {
    name: &'static str,
    kind: Kind,
    /// What is done here anyway: nothing to tell.
    same: &'static [&'static str],
    why: &'static str,
}

const fn foreign(
    name: &'static str,
    kind: Kind,
    same: &'static [&'static str],
    why: &'static str,
) -> Foreign {
    Foreign { name, kind, same, why }
}

const CHECKED: &str =
    "the member always verifies its checksums at startup, and exits if data is corrupt";
const NO_V2: &str = "the v2 API is not supported";
const ENGINE: &str = "the storage engine is not bbolt and has no such setting";
const KEEPALIVE: &str = "the keepalive interval is fixed at 60s and the timeout at 20s";
const REUSE: &str = "listeners do not share their ports";
const CORRUPT: &str = "members are not compared periodically; use `etcdctl endpoint hashkv`";
const LEASES: &str = "a new leader resets all leases to their full TTL";
const LOGS: &str = "logs go to stderr, one line per event";
const USERS: &str = "clients authenticate with certificates only";
const BROWSERS: &str = "there is no HTTP gateway";
const FILES: &str = "files are removed as soon as they are not needed";

const TRUE: &[&str] = &["true"];
const FALSE: &[&str] = &["false"];

const FOREIGN: &[Foreign] = &[
    foreign("strict-reconfig-check", Kind::Flag, TRUE, "the check is always enabled"),
    foreign("pre-vote", Kind::Flag, TRUE, "pre-vote is always enabled"),
    foreign(
        "initial-election-tick-advance",
        Kind::Flag,
        TRUE,
        "startup does not wait for election ticks",
    ),
    foreign("experimental-initial-corrupt-check", Kind::Flag, TRUE, CHECKED),
    foreign("feature-gates", Kind::Text, &["InitialCorruptCheck=true"], CHECKED),
    foreign("experimental-corrupt-check-time", Kind::Duration, &["0", "0s"], CORRUPT),
    foreign("experimental-compact-hash-check-enabled", Kind::Flag, FALSE, CORRUPT),
    foreign("experimental-compact-hash-check-time", Kind::Duration, &[], CORRUPT),
    foreign("enable-v2", Kind::Flag, FALSE, NO_V2),
    foreign("v2-deprecation", Kind::Text, &["gone"], NO_V2),
    foreign("max-snapshots", Kind::Number, &[], FILES),
    foreign("max-wals", Kind::Number, &[], FILES),
    foreign("backend-bbolt-freelist-type", Kind::OneOf(&["array", "map"]), &[], ENGINE),
    foreign("backend-batch-interval", Kind::Duration, &[], ENGINE),
    foreign("backend-batch-limit", Kind::Number, &[], ENGINE),
    foreign("experimental-compaction-batch-limit", Kind::Number, &[], ENGINE),
    foreign("experimental-compaction-sleep-interval", Kind::Duration, &[], ENGINE),
    foreign("experimental-bootstrap-defrag-threshold-megabytes", Kind::Number, &["0"], ENGINE),
    foreign("experimental-txn-mode-write-with-shared-buffer", Kind::Flag, TRUE, ENGINE),
    foreign("experimental-stop-grpc-service-on-defrag", Kind::Flag, FALSE, ENGINE),
    foreign(
        "experimental-warning-apply-duration",
        Kind::Duration,
        &[],
        "slow requests are not logged",
    ),
    foreign("experimental-enable-lease-checkpoint", Kind::Flag, FALSE, LEASES),
    foreign("experimental-enable-lease-checkpoint-persist", Kind::Flag, FALSE, LEASES),
    foreign("grpc-keepalive-min-time", Kind::Duration, &[], "client pings are not rate-limited"),
    foreign("grpc-keepalive-interval", Kind::Duration, &["60s", "1m"], KEEPALIVE),
    foreign("grpc-keepalive-timeout", Kind::Duration, &["20s"], KEEPALIVE),
    foreign("socket-reuse-port", Kind::Flag, FALSE, REUSE),
    foreign("socket-reuse-address", Kind::Flag, FALSE, REUSE),
    foreign("enable-pprof", Kind::Flag, FALSE, "pprof is not supported"),
    foreign(
        "metrics",
        Kind::OneOf(&["basic", "extensive"]),
        &["basic"],
        "only basic metrics are exported",
    ),
    foreign("logger", Kind::OneOf(&["zap", "capnslog"]), &["zap"], LOGS),
    foreign("log-outputs", Kind::Text, &["default", "stderr"], LOGS),
    foreign("log-format", Kind::OneOf(&["json", "console"]), &[], LOGS),
    foreign("enable-log-rotation", Kind::Flag, FALSE, LOGS),
    foreign("log-rotation-config-json", Kind::Text, &[], LOGS),
    foreign("auth-token", Kind::OneOf(&["simple"]), &["simple"], USERS),
    foreign("auth-token-ttl", Kind::Number, &[], USERS),
    foreign("bcrypt-cost", Kind::Number, &[], USERS),
    foreign("cors", Kind::Text, &["*"], BROWSERS),
    foreign("host-whitelist", Kind::Text, &["*"], BROWSERS),
];

impl Foreign {
    fn check(&self, value: &str) -> Result<(), String> {
        match self.kind {
            Kind::Flag => values::boolean(value).map(|_| ()),
            Kind::Number => value.parse::<u64>().map(|_| ()).map_err(|error| error.to_string()),
            Kind::Duration => values::duration(value).map(|_| ()),
            Kind::OneOf(known) if known.contains(&value) => Ok(()),
            Kind::OneOf(known) => Err(format!("must be one of: {}", known.join(", "))),
            Kind::Text => Ok(()),
        }
    }

    fn is_done_anyway(&self, value: &str) -> bool {
        let as_flag = |text: &str| values::boolean(text).ok();
        match self.kind {
            Kind::Flag => self.same.iter().any(|same| as_flag(same) == as_flag(value)),
            _ => self.same.contains(&value),
        }
    }
}

/// Those that were given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Given(Vec<(&'static str, String)>);

impl Given {
    /// What somebody who gave them has to know.
    pub fn warnings(&self) -> Vec<String> {
        let of = |(name, value): &(&str, String)| {
            let flag = FOREIGN.iter().find(|flag| flag.name == *name)?;
            let told = !flag.is_done_anyway(value);
            told.then(|| format!("--{name}={value} is ignored: {}", flag.why))
        };
        self.0.iter().filter_map(of).collect()
    }
}

impl FromArgMatches for Given {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut given = Vec::new();
        for flag in FOREIGN {
            for value in matches.get_many::<String>(flag.name).into_iter().flatten() {
                flag.check(value).map_err(|fault| {
                    let text = format!("--{}: {value}: {fault}", flag.name);
                    clap::Error::raw(ErrorKind::InvalidValue, text)
                })?;
                given.push((flag.name, value.clone()));
            }
        }
        Ok(Self(given))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Given {
    fn augment_args(mut command: Command) -> Command {
        for flag in FOREIGN {
            let arg = Arg::new(flag.name).long(flag.name).hide(true);
            command = command.arg(match flag.kind {
                Kind::Flag => {
                    arg.num_args(0..=1).require_equals(true).default_missing_value("true")
                }
                _ => arg.num_args(1).allow_hyphen_values(true),
            });
        }
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser, Debug)]
    struct Program {
        #[command(flatten)]
        given: Given,
    }

    fn warnings(args: &str) -> Result<Vec<String>, String> {
        let words = std::iter::once("store").chain(args.split_whitespace());
        let parsed = Program::try_parse_from(words).map_err(|error| error.to_string())?;
        Ok(parsed.given.warnings())
    }

    #[test]
    fn what_is_done_anyway_is_not_told() {
        let silent = "--strict-reconfig-check --experimental-initial-corrupt-check=true \
                      --enable-v2=false --logger zap --feature-gates=InitialCorruptCheck=true";
        assert_eq!(warnings(silent), Ok(vec![]));
    }

    #[test]
    fn what_is_not_done_is_told() {
        let told =
            warnings("--enable-v2 --strict-reconfig-check=0 --max-wals=3").expect("flags of etcd");
        assert_eq!(
            told,
            [
                "--strict-reconfig-check=0 is ignored: the check is always enabled",
                "--enable-v2=true is ignored: the v2 API is not supported",
                "--max-wals=3 is ignored: files are removed as soon as they are not needed",
            ]
        );
    }

    #[test]
    fn bad_values_are_refused_with_words() {
        for (given, expect) in [
            ("--enable-v2=maybe", "--enable-v2: maybe: must be true or false"),
            ("--max-wals=many", "--max-wals: many: invalid digit"),
            ("--logger=log4j", "--logger: log4j: must be one of: zap, capnslog"),
            ("--backend-batch-interval=5", "must be a duration such as 10m"),
            ("--auth-token=jwt", "--auth-token: jwt: must be one of: simple"),
            ("--wal-dir=/wal", "unexpected argument '--wal-dir'"),
        ] {
            let refused = warnings(given).expect_err(given);
            assert!(refused.contains(expect), "{given}: {refused}");
        }
    }

    #[test]
    fn no_flag_stands_twice() {
        let mut names: Vec<_> = FOREIGN.iter().map(|flag| flag.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), FOREIGN.len());
    }
}
