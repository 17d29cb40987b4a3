//! Everything in the released `.proto` files must keep its name, number and type.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

use super::recorded;

/// The one known break. `grpc_clients.rs` of the API server tests how these clients are served.
const SERVED_BY_THE_LEGACY_PATH: [&str; 3] = [
    "rpc skiff.api.v1.Api/Create(.skiff.api.v1.CreateRequest) returns (.skiff.api.v1.Object)",
    "rpc skiff.api.v1.Api/Patch(.skiff.api.v1.PatchRequest) returns (.skiff.api.v1.Object)",
    "rpc skiff.api.v1.Api/Update(.skiff.api.v1.UpdateRequest) returns (.skiff.api.v1.Object)",
];

/// One line for each method, message, field and enum value.
fn declarations(descriptors: &[u8]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for file in FileDescriptorSet::decode(descriptors).unwrap().file {
        let package = file.package();
        add_types(package, &file.message_type, &file.enum_type, &mut lines);
        for service in &file.service {
            lines.extend(service.method.iter().map(|method| {
                let stream = |is_stream| if is_stream { "stream " } else { "" };
                format!(
                    "rpc {package}.{}/{}({}{}) returns ({}{})",
                    service.name(),
                    method.name(),
                    stream(method.client_streaming()),
                    method.input_type(),
                    stream(method.server_streaming()),
                    method.output_type()
                )
            }));
        }
    }
    lines
}

fn add_types(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    lines: &mut BTreeSet<String>,
) {
    for enumeration in enums {
        lines.extend(enumeration.value.iter().map(|value| {
            format!("enum {scope}.{}.{} = {}", enumeration.name(), value.name(), value.number())
        }));
    }
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        lines.insert(format!("message {name}"));
        lines.extend(message.field.iter().map(|field| {
            let oneof = field.oneof_index.map(|index| message.oneof_decl[index as usize].name());
            format!(
                "field {name}.{} = {}: {:?} {:?}{}, oneof {oneof:?}",
                field.name(),
                field.number(),
                field.label(),
                field.r#type(),
                field.type_name()
            )
        }));
        add_types(&name, &message.nested_type, &message.enum_type, lines);
    }
}

#[test]
fn released_declarations_are_unchanged() {
    let current = declarations(skiff_proto::grpc::DESCRIPTORS);
    for file in recorded("protos.pb") {
        let released = declarations(&std::fs::read(&file).unwrap());
        assert!(released.contains("message skiff.api.v1.Object"));
        let broken: Vec<_> = released.difference(&current).collect();
        let is_first = file.ends_with("936b530/protos.pb");
        let known: &[&str] = if is_first { &SERVED_BY_THE_LEGACY_PATH } else { &[] };
        assert_eq!(broken, known, "changed or removed since {}", file.display());
    }
}
