//! Small typed models of the kinds, for reading at a component's own edge and for writing
//! the parts a component owns. They hold the fields that components act on; objects
//! themselves stay raw JSON, so what is not here is not lost. Templates that are only
//! passed on (a Deployment's pod template) stay `serde_json::Value`.

/// Declares structs that read leniently (absent fields take their default) and write
/// nothing for what is absent, with Kubernetes' camelCase names. Fields in brackets are required:
/// they are written at their zero, too, which then means something (`exitCode: 0`).
macro_rules! model {
    ($(
        $(#[$meta:meta])* $name:ident
        $([ $(
            $(#[doc = $rdoc:literal])* $(#[serde(rename = $rjson:literal)])? $required:ident : $rty:ty
        ),* $(,)? ])?
        { $(
            $(#[doc = $fdoc:literal])* $(#[serde(rename = $fjson:literal)])? $field:ident : $ty:ty
        ),* $(,)? }
    )*) => {
        $(
            $(#[$meta])*
            #[derive(Debug, Clone, Default, PartialEq)]
            pub struct $name {
                $($(
                    $(#[doc = $rdoc])*
                    pub $required: $rty,
                )*)?
                $(
                    $(#[doc = $fdoc])*
                    pub $field: $ty,
                )*
            }

            impl $crate::json::Fields for $name {
                #[allow(unused_variables)]
                fn field(
                    &mut self,
                    name: &str,
                    from: &mut $crate::json::Reader<'_>,
                ) -> Result<(), $crate::json::Syntax> {
                    $($(
                        if name == json_name!($required $($rjson)?) {
                            return $crate::json::Read::read(&mut self.$required, from);
                        }
                    )*)?
                    $(
                        if name == json_name!($field $($fjson)?) {
                            return $crate::json::Read::read(&mut self.$field, from);
                        }
                    )*
                    from.skip()
                }
            }

            impl $crate::json::Read for $name {
                fn read(
                    &mut self,
                    from: &mut $crate::json::Reader<'_>,
                ) -> Result<(), $crate::json::Syntax> {
                    $crate::json::object(from, self)
                }
            }

            impl<'de> serde::Deserialize<'de> for $name {
                fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                    $crate::json::by_serde(from)
                }
            }

            impl serde::Serialize for $name {
                fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                    #[allow(unused_imports)]
                    use serde::ser::SerializeMap as _;
                    #[allow(unused_mut)]
                    let mut to = to.serialize_map(None)?;
                    $($(
                        to.serialize_entry(json_name!($required $($rjson)?), &self.$required)?;
                    )*)?
                    $(
                        if !$crate::model::is_default(&self.$field) {
                            to.serialize_entry(json_name!($field $($fjson)?), &self.$field)?;
                        }
                    )*
                    to.end()
                }
            }
        )*
    };
}

/// A field's name in JSON: its own in camelCase, or the one that is given.
macro_rules! json_name {
    ($field:ident $json:literal) => {
        $json
    };
    ($field:ident) => {{
        const SNAKE: &str = stringify!($field);
        const LENGTH: usize = $crate::model::camel_length(SNAKE);
        const CAMEL: [u8; LENGTH] = $crate::model::camel(SNAKE);
        const NAME: &str = match std::str::from_utf8(&CAMEL) {
            Ok(name) => name,
            Err(_) => panic!("a field's name is ASCII"),
        };
        NAME
    }};
}

/// Without its underscores.
const fn camel_length(snake: &str) -> usize {
    let (snake, mut at, mut length) = (snake.as_bytes(), 0, 0);
    while at < snake.len() {
        if snake[at] != b'_' {
            length += 1;
        }
        at += 1;
    }
    length
}

const fn camel<const LENGTH: usize>(snake: &str) -> [u8; LENGTH] {
    let (snake, mut from, mut to) = (snake.as_bytes(), 0, 0);
    let mut camel = [0; LENGTH];
    while from < snake.len() {
        if snake[from] == b'_' {
            from += 1;
            camel[to] = snake[from].to_ascii_uppercase();
        } else {
            camel[to] = snake[from];
        }
        from += 1;
        to += 1;
    }
    camel
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub mod acme;
pub mod api_service;
pub mod apps;
pub mod autoscaling;
pub mod batch;
pub mod coordination;
pub mod core;
pub mod device;
pub mod discovery;
pub mod event;
pub mod gateway;
pub mod metrics;
pub mod networking;
pub mod node;
pub mod pod;
pub mod pod_outline;
pub mod pod_status;
pub mod policy;
pub mod quota;
pub mod rbac;
pub mod records;
pub mod references;
pub mod service;
pub mod storage;
pub mod trace;
pub mod vertical;
pub mod workloads;

pub use self::api_service::*;
pub use self::apps::*;
pub use self::autoscaling::*;
pub use self::batch::*;
pub use self::coordination::*;
pub use self::core::*;
pub use self::discovery::*;
pub use self::event::*;
pub use self::metrics::*;
pub use self::networking::*;
pub use self::node::*;
pub use self::pod::*;
pub use self::pod_outline::*;
pub use self::pod_status::*;
pub use self::policy::*;
pub use self::quota::*;
pub use self::rbac::*;
pub use self::records::*;
pub use self::references::*;
pub use self::service::*;
pub use self::storage::*;
pub use self::trace::*;
pub use self::vertical::*;
pub use self::workloads::*;
