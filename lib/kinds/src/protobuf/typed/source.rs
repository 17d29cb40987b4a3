//! Prints a generated file descriptor as a `.proto` file.

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorProto};

use super::descriptors::{FIELDS, MESSAGES};

/// The text of a file that [`descriptors`](super::descriptors()) returned.
pub fn source(file: &FileDescriptorProto) -> String {
    let own_package = format!(".{}.", file.package());
    let short = |name: &str| name.strip_prefix(&own_package).unwrap_or(&name[1..]).to_owned();
    let type_of = |field: &FieldDescriptorProto| match field.r#type() {
        Type::Message | Type::Enum => short(field.type_name()),
        scalar => scalar.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    let comment = |indent: &str, path: &[i32]| {
        let mut locations = file.source_code_info.iter().flat_map(|info| &info.location);
        let found = locations.find(|location| location.path == path);
        found.map(|found| format!("{indent}//{}", found.leading_comments())).unwrap_or_default()
    };
    let mut text = format!("syntax = \"proto3\";\n\npackage {};\n\n", file.package());
    text.extend(file.dependency.iter().map(|name| format!("import \"{name}\";\n")));
    for service in &file.service {
        text += &format!("\nservice {} {{\n", service.name());
        for method in &service.method {
            let (input, output) = (short(method.input_type()), short(method.output_type()));
            let stream = if method.server_streaming() { "stream " } else { "" };
            text += &format!("  rpc {}({input}) returns ({stream}{output});\n", method.name());
        }
        text += "}\n";
    }
    for (index, message) in (0..).zip(&file.message_type) {
        text += &format!("\n{}message {} {{\n", comment("", &[MESSAGES, index]), message.name());
        for (position, field) in (0..).zip(&message.field) {
            let mut entries = message.nested_type.iter();
            let entry = entries.find(|e| field.type_name().rsplit('.').next() == Some(e.name()));
            let declared = match entry {
                Some(entry) => format!("map<string, {}>", type_of(&entry.field[1])),
                None if field.label() == Label::Repeated => format!("repeated {}", type_of(field)),
                None if field.proto3_optional() => format!("optional {}", type_of(field)),
                None => type_of(field),
            };
            text += &comment("  ", &[MESSAGES, index, FIELDS, position]);
            text += &format!("  {declared} {} = {}", field.name(), field.number());
            if field.json_name() != field.name() {
                text += &format!(" [json_name = \"{}\"]", field.json_name());
            }
            text += ";\n";
        }
        text += "}\n";
    }
    text
}
