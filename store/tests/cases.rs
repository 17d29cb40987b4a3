//! One test per seed or scenario.

/// `cases!(check: first(1), second(2))` defines the tests `check::first` and `check::second`, which
/// call `check` with those arguments. Use `async check` for an async function, and `long check` for
/// tests that only `./dev test --all` or, if it is named `release_check`, `--release-checks` runs.
macro_rules! cases {
    (async $check:ident: $($name:ident $arguments:tt),+ $(,)?) => {
        cases!(@module $check $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() { $check $arguments.await }
        )+);
    };
    (long $check:ident: $($name:ident $arguments:tt),+ $(,)?) => {
        cases!(@module $check $(
            #[test]
            #[ignore = "long: run ./dev test --all or --release-checks"]
            fn $name() { $check $arguments }
        )+);
    };
    ($check:ident: $($name:ident $arguments:tt),+ $(,)?) => {
        cases!(@module $check $(
            #[test]
            fn $name() { $check $arguments }
        )+);
    };
    (@module $check:ident $($test:item)+) => {
        mod $check {
            use super::*;
            $($test)+
        }
    };
}
