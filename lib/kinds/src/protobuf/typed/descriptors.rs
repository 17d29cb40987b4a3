//! Builds the file descriptors of the typed services.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::source_code_info::Location;
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet, MessageOptions,
    MethodDescriptorProto, OneofDescriptorProto, ServiceDescriptorProto,
};

use super::{Cardinality, Item, Service, field_number, field_type, package, services};
use crate::builtin::shared::{meta, selector};
use crate::field_table::{FieldTable, Scalar};

// The steps of a comment's path, from `descriptor.proto`.
pub const MESSAGES: i32 = 4;
pub const FIELDS: i32 = 2;

const API: &str = "skiff.api.v1";
const STRUCT: &str = ".google.protobuf.Struct";
const TIMESTAMP: &str = ".google.protobuf.Timestamp";
const VALUE: &str = ".google.protobuf.Value";

/// Each method with the message of `api.proto` that it returns. `Get` returns the object itself.
const METHODS: [(&str, &str); 9] = [
    ("Get", ""),
    ("List", "ListChunk"),
    ("Watch", "WatchEvent"),
    ("Create", "WriteResponse"),
    ("Update", "WriteResponse"),
    ("Patch", "WriteResponse"),
    ("Apply", "WriteResponse"),
    ("Delete", "DeleteResponse"),
    ("DeleteCollection", "ListChunk"),
];

/// One file for each API group and version, and one for metadata. Nothing is cached.
pub fn descriptors() -> Result<FileDescriptorSet, prost::DecodeError> {
    let compiled = FileDescriptorSet::decode(skiff_proto::grpc::DESCRIPTORS)?.file.into_iter();
    let api = compiled.filter(|file| file.package() == API).flat_map(|file| file.message_type);
    let mut builder = Builder { api: api.collect(), ..Builder::default() };
    // A type belongs to the first package that uses it: metadata, the core group, then the others.
    for table in [&meta::OBJECT_META, &selector::LABEL_SELECTOR, &meta::CONDITION] {
        builder.table(table, &package("meta", "v1"));
    }
    let mut services: Vec<_> = services().iter().collect();
    services.sort_by_key(|service| service.api_version != "v1");
    services.into_iter().for_each(|service| builder.service(service));
    Ok(FileDescriptorSet { file: builder.files.into_values().map(with_imports).collect() })
}

#[derive(Default)]
struct Builder {
    /// The messages of `api.proto`.
    api: Vec<DescriptorProto>,
    /// By package.
    files: BTreeMap<String, FileDescriptorProto>,
    /// The full name of each table's message. Tables of different groups can have the same name.
    names: HashMap<*const FieldTable, String>,
}

impl Builder {
    fn file(&mut self, package: &str) -> &mut FileDescriptorProto {
        self.files.entry(package.to_owned()).or_insert_with(|| FileDescriptorProto {
            name: Some(file_name(package)),
            package: Some(package.to_owned()),
            syntax: Some("proto3".into()),
            ..Default::default()
        })
    }

    /// `help` has the comment of the message, then those of its fields.
    fn add(&mut self, package: &str, message: DescriptorProto, help: &[&str]) {
        let file = self.file(package);
        let index = file.message_type.len() as i32;
        file.message_type.push(message);
        for (field, text) in (-1..).zip(help).filter(|(_, text)| !text.is_empty()) {
            let path = [MESSAGES, index, FIELDS, field][..if field < 0 { 2 } else { 4 }].to_vec();
            let leading_comments = Some(format!(" {text}\n"));
            let comment =
                Location { path, span: vec![0; 3], leading_comments, ..Default::default() };
            file.source_code_info.get_or_insert_default().location.push(comment);
        }
    }

    fn service(&mut self, service: &Service) {
        let object = service.table.map_or(STRUCT.into(), |t| self.table(t, &service.package));
        let name = Some(format!("{}Api", service.kind));
        let mut descriptor = ServiceDescriptorProto { name, ..Default::default() };
        for (method, response) in METHODS.into_iter().filter(|(m, _)| service.has_method(m)) {
            let request = format!("{method}Request");
            descriptor.method.push(MethodDescriptorProto {
                name: Some(method.into()),
                input_type: Some(match method {
                    "Create" | "Update" | "Apply" => self.envelope(service, &request, &object),
                    "Patch" => self.envelope(service, &request, VALUE),
                    _ => format!(".{API}.{request}"),
                }),
                output_type: Some(match response {
                    "" => object.clone(),
                    _ => self.envelope(service, response, &object),
                }),
                server_streaming: matches!(response, "ListChunk" | "WatchEvent").then_some(true),
                ..Default::default()
            });
        }
        self.file(&service.package).service.push(descriptor);
    }

    /// Copies a message of `api.proto`, with `content` as the type of its JSON or objects. The field
    /// numbers stay the same, so the server reads both messages with one type.
    fn envelope(&mut self, service: &Service, role: &str, content: &str) -> String {
        let (name, original) = (format!("{}{role}", service.kind), role.replace("Apply", "Patch"));
        let full_name = format!(".{}.{name}", service.package);
        if self.file(&service.package).message_type.iter().any(|known| known.name() == name) {
            return full_name;
        }
        let original_fields = self.api.iter().find(|message| message.name() == original);
        let mut fields = original_fields.map(|message| message.field.clone()).unwrap_or_default();
        fields.retain(|field| role != "ApplyRequest" || field.name() != "type");
        for field in &mut fields {
            let is_json = field.r#type() == Type::Bytes;
            if is_json && content != VALUE {
                (field.name, field.json_name) = (Some("object".into()), Some("object".into()));
            }
            if is_json || field.type_name() == format!(".{API}.Object") {
                field.set_type(Type::Message);
                field.type_name = Some(content.into());
            }
        }
        let message = DescriptorProto { name: Some(name), field: fields, ..Default::default() };
        self.add(&service.package, message, &[&format!("The typed form of {API}.{original}.")]);
        full_name
    }

    /// Declares the message of a table unless it exists, and returns its full name.
    fn table(&mut self, table: &'static FieldTable, package: &str) -> String {
        if let Some(name) = self.names.get(&std::ptr::from_ref(table)) {
            return name.clone();
        }
        let full_name = format!(".{package}.{}", table.name);
        self.names.insert(table, full_name.clone());
        let mut message = DescriptorProto { name: Some(table.name.into()), ..Default::default() };
        for (position, field) in table.fields.iter().enumerate() {
            let (cardinality, item) = field_type(field);
            let mut declared = self.field(field.name, field_number(position, field), item, package);
            if cardinality != Cardinality::One {
                declared.set_label(Label::Repeated);
            } else if declared.r#type() != Type::Message {
                // `optional`, so that a zero value differs from an absent one.
                declared.proto3_optional = Some(true);
                declared.oneof_index = Some(message.oneof_decl.len() as i32);
                let name = Some(format!("_{}", declared.name()));
                message.oneof_decl.push(OneofDescriptorProto { name, options: None });
            }
            if cardinality == Cardinality::Map {
                let words = declared.name().split('_');
                let name: String =
                    words.map(|word| word[..1].to_uppercase() + &word[1..]).collect();
                let key = self.field("key", 1, Item::Scalar(Scalar::String), package);
                message.nested_type.push(DescriptorProto {
                    name: Some(format!("{name}Entry")),
                    field: vec![key, self.field("value", 2, item, package)],
                    options: Some(MessageOptions { map_entry: Some(true), ..Default::default() }),
                    ..Default::default()
                });
                declared.set_type(Type::Message);
                declared.type_name = Some(format!("{full_name}.{name}Entry"));
            }
            message.field.push(declared);
        }
        let help = [table.help()].into_iter().chain(table.fields_with_help().map(|(_, help)| help));
        self.add(package, message, &help.collect::<Vec<_>>());
        full_name
    }

    fn field(
        &mut self,
        name: &str,
        number: u64,
        item: Item,
        package: &str,
    ) -> FieldDescriptorProto {
        let (kind, type_name) = match item {
            Item::Scalar(Scalar::Int32) => (Type::Int32, None),
            Item::Scalar(Scalar::Int64) => (Type::Int64, None),
            Item::Scalar(Scalar::Bool) => (Type::Bool, None),
            Item::Scalar(Scalar::Bytes) => (Type::Bytes, None),
            Item::Scalar(Scalar::Time | Scalar::MicroTime) => {
                (Type::Message, Some(TIMESTAMP.into()))
            }
            Item::Scalar(_) => (Type::String, None),
            Item::Message(table) => (Type::Message, Some(self.table(table, package))),
            Item::Json => (Type::Message, Some(VALUE.into())),
        };
        FieldDescriptorProto {
            name: Some(snake_case(name)),
            json_name: Some(name.into()),
            number: Some(number as i32),
            label: Some(Label::Optional.into()),
            r#type: Some(kind.into()),
            type_name,
            ..Default::default()
        }
    }
}

/// `skiff.kinds.apps.v1` is in `skiff/kinds/apps/v1/apps.proto`.
fn file_name(package: &str) -> String {
    let group = package.rsplit('.').nth(1).unwrap_or_default();
    format!("{}/{group}.proto", package.replace('.', "/"))
}

fn with_imports(mut file: FileDescriptorProto) -> FileDescriptorProto {
    let messages = file.message_type.iter().flat_map(|m| m.nested_type.iter().chain([m]));
    let fields = messages.flat_map(|message| &message.field).filter_map(|f| f.type_name.as_deref());
    let methods = file.service.iter().flat_map(|service| &service.method);
    let types = fields.chain(methods.flat_map(|m| [m.input_type(), m.output_type()]));
    let import = |name: &str| match name {
        TIMESTAMP => "google/protobuf/timestamp.proto".to_owned(),
        STRUCT | VALUE => "google/protobuf/struct.proto".to_owned(),
        _ => file_name(name.split(char::is_uppercase).next().unwrap_or(name).trim_matches('.')),
    };
    let imports: BTreeSet<String> = types.map(import).filter(|name| name != file.name()).collect();
    file.dependency = imports.into_iter().collect();
    file
}

/// `podIPs` becomes `pod_ips`, and `externalTLSConfig` becomes `external_tls_config`.
fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for (at, letter) in name.char_indices() {
        let rest = name[at + 1..].chars().take_while(char::is_ascii_lowercase).collect::<String>();
        let starts_word = !name[..at].ends_with(char::is_uppercase) || !["", "s"].contains(&&*rest);
        if at > 0 && letter.is_uppercase() && starts_word {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
