//! The declarative description of a type's fields. One table per type says what each field is
//! called, what it holds, how lists of it merge, what it defaults to, its number in protobuf and its
//! sentence of help. Decoding, defaulting, patches, server-side apply, protobuf and OpenAPI all read
//! the same table. Validation does not: a kind's rules are code, with upstream's messages.
//!
//! Tables are `static`. They are written with `tables!` and the builders below, one line a field:
//!
//! ```
//! skiff_kinds::tables! {
//!     /// A port of a container.
//!     pub static CONTAINER_PORT = "ContainerPort" {
//!         /// The port that the program listens on.
//!         3: int32("containerPort").required(),
//!         4: text("protocol", "Protocol").one_of(&PROTOCOL).or("TCP"),
//!     }
//! }
//! const PROTOCOL: &[&str] = &["SCTP", "TCP", "UDP"];
//! ```

/// Declares field tables. A `///` comment is the help that `explain` shows of a type or a field. The
/// number before a field is the one it has in upstream's `generated.proto`; a kind without numbers
/// is served as JSON alone.
#[macro_export]
macro_rules! tables {
    ($(
        $(#[doc = $about:literal])*
        $vis:vis static $table:ident = $name:literal $(.$of_table:ident())* {$(
            $(#[doc = $help:literal])*
            $($number:literal:)? $make:ident $given:tt $(.$more:ident $more_given:tt)*,
        )*}
    )*) => {$(
        $vis static $table: $crate::FieldTable = $crate::field_table::table(
            $name,
            concat!($($about,)* $("\n", $($help,)*)*),
            &[$($crate::field_table::$make $given $(.$more $more_given)* $(.number($number))?,)*],
        )$(.$of_table())*;
    )*};
}
pub use tables;

/// All fields of one type.
#[derive(Debug)]
pub struct FieldTable {
    /// The type's name in messages: `PodSpec`.
    pub name: &'static str,
    pub fields: &'static [Field],
    /// A line about the type, then one for each field. As one text they cost one pointer, which the
    /// loader has to fill in at every start.
    help: &'static str,
    /// Whether a default stands anywhere at or below this type.
    pub has_defaults: bool,
    /// One bit for each required scalar, by its place in `fields`.
    pub required_scalars: u64,
    /// One bit for each field that Go's JSON encoder writes even if it is not set.
    pub always_written: u64,
    /// True if a decoded object can lack such a field, at or below this type.
    pub lacks_zero_values: bool,
    pub map: MapType,
}

/// One field of a type.
#[derive(Debug, Clone, Copy)]
pub struct Field {
    pub name: &'static str,
    pub shape: Shape,
    /// The name of a string type of its own (`Protocol`), as type errors tell it.
    pub type_name: &'static str,
    /// The values of an enum, as OpenAPI publishes them. A reference to a slice is half a slice's size.
    pub values: Option<&'static &'static [&'static str]>,
    /// Its number in protobuf; 0: it has none.
    pub number: u8,
    /// The number of the message that holds it in protobuf, and that JSON has inlined; 0: none.
    /// Two nested messages take one hex digit each, the outer one first.
    pub inside: u8,
    pub presence: Presence,
    /// See [`Field::always`].
    pub always: bool,
    pub default: FieldDefault,
    pub list: ListType,
    /// Where it is not that of its type.
    pub map: Option<MapType>,
    /// The field that tells the elements of a merged list apart; empty for lists of scalars.
    pub merge_key: &'static str,
    /// Strategic merge: lists merge by `merge_key` instead of being replaced.
    pub merge: bool,
    /// Strategic merge: the patch names the keys to keep (`$retainKeys`).
    pub retain_keys: bool,
    /// Strategic merge: an object comes whole, and takes the place of what is there.
    pub replace: bool,
}

/// What a field holds.
#[derive(Debug, Clone, Copy)]
pub enum Shape {
    One(Scalar),
    Object(&'static FieldTable),
    Scalars(Scalar),
    Objects(&'static FieldTable),
    Map(Scalar),
    /// A map whose values are objects.
    ObjectMap(&'static FieldTable),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scalar {
    String,
    Int32,
    Int64,
    Bool,
    /// Base64 text.
    Bytes,
    Quantity,
    IntOrString,
    /// RFC 3339, whole seconds.
    Time,
    /// RFC 3339, microseconds.
    MicroTime,
    /// Any JSON, kept as it is.
    Any,
}

/// Whether the absence of a field differs from its zero value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// Zero (`""`, `0`, `false`, `[]`, `{}` of a map) is the same as absent and is not stored.
    Value,
    /// Zero differs from absent.
    Pointer,
    /// Always written, also when zero.
    Required,
}

/// `x-kubernetes-list-type`, with the keys of a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListType {
    Atomic,
    Set,
    Map(&'static [&'static str]),
}

/// `x-kubernetes-map-type`, of maps and of structs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MapType {
    /// Each field has its own writer.
    Granular,
    Atomic,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldDefault {
    None,
    Text(&'static str),
    Int(i64),
    Bool(bool),
    EmptyObject,
}

/// Describes a type. What follows from its fields is worked out at compile time.
pub const fn table(name: &'static str, help: &'static str, fields: &'static [Field]) -> FieldTable {
    let mut has_defaults = false;
    let (mut required_scalars, mut always_written, mut lacks_zero_values) = (0, 0, false);
    let mut at = 0;
    while at < fields.len() {
        has_defaults |= fields[at].has_defaults();
        if fields[at].is_required_scalar() {
            required_scalars |= 1 << at;
        }
        if fields[at].is_always_written() {
            always_written |= 1 << at;
        }
        lacks_zero_values |= fields[at].lacks_zero_values();
        at += 1;
    }
    FieldTable {
        name,
        fields,
        help,
        has_defaults,
        required_scalars,
        always_written,
        lacks_zero_values,
        map: MapType::Granular,
    }
}

const fn field(name: &'static str, shape: Shape) -> Field {
    Field {
        name,
        shape,
        type_name: "",
        values: None,
        number: 0,
        inside: 0,
        presence: Presence::Value,
        always: false,
        default: FieldDefault::None,
        list: ListType::Atomic,
        map: None,
        merge_key: "",
        merge: false,
        retain_keys: false,
        replace: false,
    }
}

pub const fn string(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::String))
}

/// A string with a type name of its own.
pub const fn text(name: &'static str, type_name: &'static str) -> Field {
    Field { type_name, ..string(name) }
}

pub const fn int32(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::Int32))
}

pub const fn int64(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::Int64))
}

pub const fn boolean(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::Bool))
}

pub const fn quantity(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::Quantity)).pointer()
}

pub const fn int_or_string(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::IntOrString)).pointer()
}

pub const fn time(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::Time))
}

pub const fn micro_time(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::MicroTime))
}

pub const fn any(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::Any)).pointer()
}

/// Binary data: base64 in JSON.
pub const fn bytes(name: &'static str) -> Field {
    field(name, Shape::One(Scalar::Bytes))
}

pub const fn object(name: &'static str, table: &'static FieldTable) -> Field {
    field(name, Shape::Object(table))
}

pub const fn objects(name: &'static str, table: &'static FieldTable) -> Field {
    field(name, Shape::Objects(table))
}

pub const fn object_map(name: &'static str, table: &'static FieldTable) -> Field {
    field(name, Shape::ObjectMap(table))
}

pub const fn quantity_list(name: &'static str) -> Field {
    field(name, Shape::Scalars(Scalar::Quantity))
}

pub const fn strings(name: &'static str) -> Field {
    field(name, Shape::Scalars(Scalar::String))
}

/// A list of strings with a type name of their own.
pub const fn texts(name: &'static str, type_name: &'static str) -> Field {
    Field { type_name, ..strings(name) }
}

pub const fn int32s(name: &'static str) -> Field {
    field(name, Shape::Scalars(Scalar::Int32))
}

pub const fn int64s(name: &'static str) -> Field {
    field(name, Shape::Scalars(Scalar::Int64))
}

pub const fn string_map(name: &'static str) -> Field {
    field(name, Shape::Map(Scalar::String))
}

/// Times by name.
pub const fn times(name: &'static str) -> Field {
    field(name, Shape::Map(Scalar::Time))
}

pub const fn bytes_map(name: &'static str) -> Field {
    field(name, Shape::Map(Scalar::Bytes))
}

/// `ResourceList`: quantities by resource name.
pub const fn quantities(name: &'static str) -> Field {
    Field { type_name: "ResourceList", ..field(name, Shape::Map(Scalar::Quantity)) }
}

impl Field {
    pub const fn number(self, number: u8) -> Self {
        Self { number, ..self }
    }

    /// A second call names an inlined message within the first.
    pub const fn inside(self, message: u8) -> Self {
        assert!(self.inside < 0x10 && message < 0x10);
        Self { inside: (self.inside << 4) | message, ..self }
    }

    /// The kind's rules check the same list, and name the values in its order.
    pub const fn one_of(self, values: &'static &'static [&'static str]) -> Self {
        Self { values: Some(values), ..self }
    }

    pub const fn pointer(self) -> Self {
        Self { presence: Presence::Pointer, ..self }
    }

    pub const fn required(self) -> Self {
        Self { presence: Presence::Required, ..self }
    }

    /// An optional field that Go's JSON encoder writes even if it is not set: it has no `omitempty`,
    /// or it is a struct, such as a time, and no pointer. `required` and `or_empty` imply this.
    pub const fn always(self) -> Self {
        Self { always: true, ..self }
    }

    pub const fn or(self, default: &'static str) -> Self {
        Self { default: FieldDefault::Text(default), ..self }
    }

    pub const fn or_int(self, default: i64) -> Self {
        Self { default: FieldDefault::Int(default), ..self }
    }

    pub const fn or_bool(self, default: bool) -> Self {
        Self { default: FieldDefault::Bool(default), ..self }
    }

    pub const fn or_empty(self) -> Self {
        Self { default: FieldDefault::EmptyObject, ..self }
    }

    pub const fn set(self) -> Self {
        Self { list: ListType::Set, ..self }
    }

    /// A list whose elements are told apart by `keys`.
    pub const fn keyed(self, keys: &'static [&'static str]) -> Self {
        Self { list: ListType::Map(keys), ..self }
    }

    /// A map, or a struct, that has one writer.
    pub const fn atomic(self) -> Self {
        Self { map: Some(MapType::Atomic), ..self }
    }

    /// A struct of an atomic type whose fields have their own writers here.
    pub const fn granular(self) -> Self {
        Self { map: Some(MapType::Granular), ..self }
    }

    /// Strategic merge merges the list by `key` (empty: a list of scalars, as a set).
    pub const fn merge(self, key: &'static str) -> Self {
        Self { merge: true, merge_key: key, ..self }
    }

    pub const fn retain_keys(self) -> Self {
        Self { retain_keys: true, ..self }
    }

    pub const fn replaced(self) -> Self {
        Self { replace: true, ..self }
    }

    const fn is_required_scalar(&self) -> bool {
        matches!((self.presence, self.shape), (Presence::Required, Shape::One(_)))
    }

    const fn is_always_written(&self) -> bool {
        use {
            FieldDefault::EmptyObject,
            Presence::{Required, Value},
        };
        self.always || matches!((self.presence, self.default), (Required, _) | (Value, EmptyObject))
    }

    const fn lacks_zero_values(&self) -> bool {
        match self.shape {
            Shape::Object(table) | Shape::Objects(table) if table.lacks_zero_values => true,
            Shape::One(Scalar::Time | Scalar::MicroTime | Scalar::Any) => self.is_always_written(),
            // Decoding adds the other required scalars.
            _ => self.is_always_written() && !self.is_required_scalar(),
        }
    }

    /// Whether a default stands at or below this field.
    pub const fn has_defaults(&self) -> bool {
        let below = match self.shape {
            Shape::Object(table) | Shape::Objects(table) | Shape::ObjectMap(table) => {
                table.has_defaults
            }
            _ => false,
        };
        below || !matches!(self.default, FieldDefault::None)
    }

    /// The type as type errors tell it: `int32`, `[]v1.Container`, `map[string]string`.
    pub fn type_text(&self) -> String {
        let scalar = |scalar: Scalar| match (self.type_name, scalar) {
            ("", scalar) => scalar.type_text().to_owned(),
            (name, _) => format!("v1.{name}"),
        };
        match self.shape {
            Shape::One(one) => scalar(one),
            Shape::Object(table) => format!("v1.{}", table.name),
            Shape::Objects(table) => format!("[]v1.{}", table.name),
            Shape::Scalars(one) => format!("[]{}", scalar(one)),
            Shape::Map(_) if !self.type_name.is_empty() => format!("v1.{}", self.type_name),
            Shape::ObjectMap(table) => format!("map[string]v1.{}", table.name),
            Shape::Map(one) => format!("map[string]{}", one.type_text()),
        }
    }
}

impl Scalar {
    pub fn type_text(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Int32 | Self::IntOrString => "int32",
            Self::Int64 => "int64",
            Self::Bool => "bool",
            Self::Bytes => "[]uint8",
            Self::Quantity => "resource.Quantity",
            Self::Time | Self::MicroTime => "string",
            Self::Any => "interface {}",
        }
    }
}

impl FieldTable {
    /// A type whose fields are written together.
    pub const fn atomic(self) -> Self {
        Self { map: MapType::Atomic, ..self }
    }

    /// The sentence about the type. Empty if there is none.
    pub fn help(&self) -> &'static str {
        self.help.lines().next().unwrap_or_default().trim_start()
    }

    /// Each field with its sentence, which may be empty.
    pub fn fields_with_help(&self) -> impl Iterator<Item = (&'static Field, &'static str)> {
        self.fields.iter().zip(self.help.split('\n').skip(1).map(str::trim_start))
    }

    /// Whether protobuf has a message for the type.
    pub fn has_numbers(&self) -> bool {
        self.fields.iter().any(|field| field.number > 0)
    }

    pub fn get(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|f| f.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    tables! {
        /// One of
        /// several.
        static INNER = "Inner" {
            string("a"),
            /// How many.
            2: int32("b").or_int(1),
        }

        static OUTER = "Outer" {
            objects("inners", &INNER),
            strings("names"),
        }

        static PLAIN = "Plain" {
            string_map("labels"),
        }
    }

    #[test]
    fn help_and_numbers_stay_with_their_fields() {
        let fields = INNER.fields_with_help().map(|(field, help)| (field.name, field.number, help));
        assert_eq!(fields.collect::<Vec<_>>(), [("a", 0, ""), ("b", 2, "How many.")]);
        assert_eq!((INNER.help(), PLAIN.help()), ("One of several.", ""));
    }

    #[test]
    fn defaults_are_known_from_above() {
        assert!(INNER.has_defaults && OUTER.has_defaults && !PLAIN.has_defaults);
    }

    #[test]
    fn tells_types_as_upstream_does() {
        for (field, expected) in [
            (int32("x"), "int32"),
            (text("x", "Protocol"), "v1.Protocol"),
            (texts("x", "Capability"), "[]v1.Capability"),
            (objects("x", &INNER), "[]v1.Inner"),
            (object("x", &INNER), "v1.Inner"),
            (string_map("x"), "map[string]string"),
            (bytes_map("x"), "map[string][]uint8"),
            (quantities("x"), "v1.ResourceList"),
        ] {
            assert_eq!(field.type_text(), expected);
        }
    }
}
