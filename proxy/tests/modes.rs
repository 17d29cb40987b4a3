//! Macros that turn a function of a proxy mode into one test per mode.

macro_rules! in_mode {
    ($mode:ident, $name:ident, [$($test:ident),+ $(,)?]) => {
        mod $name {
            $(#[test]
            fn $test() {
                super::$test(skiff_proxy::Mode::$mode);
            })+
        }
    };
}

macro_rules! with_rules {
    ($($test:ident),+ $(,)?) => {
        in_mode!(Iptables, iptables, [$($test),+]);
        in_mode!(Nftables, nftables, [$($test),+]);
    };
}
