//! The fields of a definition and of the schemas in it, which hold schemas themselves.

/// What a field holds.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Text,
    Bool,
    Int32,
    Int64,
    Float,
    /// Base64 text.
    Bytes,
    Time,
    /// Any JSON but null.
    Any,
    Anys,
    Texts,
    Object(&'static Table),
    Objects(&'static Table),
    MapOf(&'static Table),
    SchemaOrBool,
    SchemaOrSchemas,
    MapOfSchemaOrTexts,
}

pub(crate) struct Table {
    /// The name of the type in messages.
    pub name: &'static str,
    pub help: &'static str,
    pub fields: &'static [Field],
}

pub(crate) struct Field {
    pub name: &'static str,
    pub shape: Shape,
    /// Its zero value differs from its absence.
    pub pointer: bool,
    pub help: &'static str,
}

impl Field {
    const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }
}

impl Table {
    pub(crate) fn field(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.name == name)
    }
}

const fn field(name: &'static str, shape: Shape) -> Field {
    Field { name, shape, pointer: false, help: "" }
}

const fn pointer(name: &'static str, shape: Shape) -> Field {
    Field { name, shape, pointer: true, help: "" }
}

use Shape::*;

pub(crate) static DEFINITION: Table = Table {
    name: "CustomResourceDefinition",
    help: "Adds a custom resource to the API. Its name must be PLURAL.GROUP.",
    fields: &[field("spec", Object(&SPEC)), field("status", Object(&STATUS))],
};

static SPEC: Table = Table {
    name: "CustomResourceDefinitionSpec",
    help: "The names, scope and versions of a custom resource.",
    fields: &[
        field("group", Text).help("API group of the resource, such as example.com."),
        field("names", Object(&NAMES)).help("Plural, kind and other names of the resource."),
        field("scope", Text).help("Namespaced or Cluster."),
        field("versions", Objects(&VERSION)).help("API versions, each with its schema."),
        field("conversion", Object(&CONVERSION))
            .help("How objects are converted between versions."),
        field("preserveUnknownFields", Bool)
            .help("Deprecated. Set x-kubernetes-preserve-unknown-fields in the schema instead."),
    ],
};

static NAMES: Table = Table {
    name: "CustomResourceDefinitionNames",
    help: "The names of a custom resource.",
    fields: &[
        field("plural", Text).help("Lowercase plural, used in URLs, such as widgets."),
        field("singular", Text).help("Lowercase singular. Defaults to the kind in lowercase."),
        field("shortNames", Texts).help("Abbreviations for the command line."),
        field("kind", Text).help("CamelCase kind of the objects, such as Widget."),
        field("listKind", Text).help("Kind of a list of the objects, such as WidgetList."),
        field("categories", Texts).help("Categories that include the resource, such as all."),
    ],
};

static VERSION: Table = Table {
    name: "CustomResourceDefinitionVersion",
    help: "One API version of a custom resource.",
    fields: &[
        field("name", Text).help("Name of the version, such as v1 or v1beta1."),
        pointer("served", Bool).help("Whether the API serves this version."),
        pointer("storage", Bool).help("Store objects in this version. Set it on exactly one."),
        field("deprecated", Bool).help("Whether requests for this version return a warning."),
        pointer("deprecationWarning", Text).help("Replaces the default text of that warning."),
        field("schema", Object(&VALIDATION)).help("Schema for validation, pruning and defaulting."),
        field("subresources", Object(&SUBRESOURCES))
            .help("Enables the status and scale subresources."),
        field("additionalPrinterColumns", Objects(&COLUMN))
            .help("Columns that kubectl get shows after the name."),
        field("selectableFields", Objects(&SELECTABLE))
            .help("Fields that field selectors can use."),
    ],
};

static VALIDATION: Table = Table {
    name: "CustomResourceValidation",
    help: "The schema of a version.",
    fields: &[field("openAPIV3Schema", Object(&SCHEMA))
        .help("Structural OpenAPI v3 schema of the objects.")],
};

static SUBRESOURCES: Table = Table {
    name: "CustomResourceSubresources",
    help: "The subresources of a version.",
    fields: &[
        field("status", Object(&STATUS_SUBRESOURCE))
            .help("Set to {} to enable the status subresource."),
        field("scale", Object(&SCALE)).help("Enables kubectl scale and autoscaling."),
    ],
};

static STATUS_SUBRESOURCE: Table = Table {
    name: "CustomResourceSubresourceStatus",
    help: "Makes status writable only through its subresource.",
    fields: &[],
};

static SCALE: Table = Table {
    name: "CustomResourceSubresourceScale",
    help: "Maps the scale subresource to fields of the object.",
    fields: &[
        field("specReplicasPath", Text).help("Path of the desired count, such as .spec.replicas."),
        field("statusReplicasPath", Text).help("Path of the observed count, under .status."),
        pointer("labelSelectorPath", Text)
            .help("Path of the pod selector string. Needed for autoscaling."),
    ],
};

static COLUMN: Table = Table {
    name: "CustomResourceColumnDefinition",
    help: "A column of kubectl get.",
    fields: &[
        field("name", Text).help("Column heading."),
        field("type", Text).help("integer, number, string, boolean or date."),
        field("format", Text).help("OpenAPI format of the value, such as int32."),
        field("description", Text).help("Explanation of the column."),
        field("priority", Int32).help("Columns above 0 appear only with -o wide."),
        field("jsonPath", Text).help("Path of the value, such as .spec.replicas."),
    ],
};

static SELECTABLE: Table = Table {
    name: "SelectableField",
    help: "A field that field selectors can use.",
    fields: &[field("jsonPath", Text).help("Path of a string, integer or boolean field.")],
};

static CONVERSION: Table = Table {
    name: "CustomResourceConversion",
    help: "How objects are converted between versions.",
    fields: &[
        field("strategy", Text).help("None changes only apiVersion. skiff treats Webhook as None."),
        field("webhook", Object(&WEBHOOK)).help("Conversion webhook. skiff does not call it."),
    ],
};

static WEBHOOK: Table = Table {
    name: "WebhookConversion",
    help: "A conversion webhook. skiff does not call it.",
    fields: &[
        field("clientConfig", Object(&CLIENT_CONFIG)).help("How to connect to the webhook."),
        field("conversionReviewVersions", Texts)
            .help("ConversionReview versions that the webhook accepts."),
    ],
};

static CLIENT_CONFIG: Table = Table {
    name: "WebhookClientConfig",
    help: "The address of a webhook. Set either url or service.",
    fields: &[
        pointer("url", Text).help("HTTPS URL of the webhook."),
        field("service", Object(&SERVICE)).help("Service that runs the webhook."),
        field("caBundle", Bytes).help("CA certificates in PEM format, base64-encoded."),
    ],
};

static SERVICE: Table = Table {
    name: "ServiceReference",
    help: "Identifies the Service of a webhook.",
    fields: &[
        field("namespace", Text).help("Namespace of the Service."),
        field("name", Text).help("Name of the Service."),
        pointer("path", Text).help("URL path of the webhook."),
        pointer("port", Int32).help("Port of the Service. Defaults to 443."),
    ],
};

static STATUS: Table = Table {
    name: "CustomResourceDefinitionStatus",
    help: "The state of a CRD.",
    fields: &[
        pointer("conditions", Objects(&CONDITION))
            .help("Conditions such as NamesAccepted and Established."),
        field("acceptedNames", Object(&NAMES)).help("Names under which the resource is served."),
        pointer("storedVersions", Texts).help("Versions that stored objects may still be in."),
        field("observedGeneration", Int64).help("Generation that this status was computed from."),
    ],
};

static CONDITION: Table = Table {
    name: "CustomResourceDefinitionCondition",
    help: "One aspect of a CRD's state, and whether it currently holds.",
    fields: &[
        field("type", Text).help("Name of the condition, such as Established."),
        field("status", Text).help("True, False or Unknown."),
        field("lastTransitionTime", Time).help("When the status last changed."),
        field("reason", Text).help("CamelCase code that explains the status."),
        field("message", Text).help("Explanation of the status, for people to read."),
        field("observedGeneration", Int64).help("Generation that the condition was computed from."),
    ],
};

static RULE: Table = Table {
    name: "ValidationRule",
    help: "A CEL validation rule. skiff stores it but does not evaluate it.",
    fields: &[
        field("rule", Text).help("CEL expression that must be true."),
        field("message", Text).help("Error message if the rule fails."),
        field("messageExpression", Text).help("CEL expression that builds the error message."),
        pointer("reason", Text).help("Code of the error, such as FieldValueInvalid."),
        field("fieldPath", Text).help("Field that the error is reported for."),
        pointer("optionalOldSelf", Bool).help("Evaluate the rule even without an old value."),
    ],
};

static EXTERNAL_DOCS: Table = Table {
    name: "ExternalDocumentation",
    help: "A link to further documentation.",
    fields: &[
        field("description", Text).help("Text of the link."),
        field("url", Text).help("URL of the documentation."),
    ],
};

pub(crate) static SCHEMA: Table = Table {
    name: "JSONSchemaProps",
    help: "A JSON schema in the OpenAPI v3 dialect, with the Kubernetes extensions.",
    fields: &[
        field("id", Text),
        field("$schema", Text),
        pointer("$ref", Text),
        field("description", Text).help("Help that kubectl explain shows for the field."),
        field("type", Text).help("object, array, string, integer, number or boolean."),
        field("format", Text),
        field("title", Text),
        pointer("default", Any).help("Value to use if the field is omitted."),
        pointer("maximum", Float),
        field("exclusiveMaximum", Bool),
        pointer("minimum", Float),
        field("exclusiveMinimum", Bool),
        pointer("maxLength", Int64),
        pointer("minLength", Int64),
        field("pattern", Text),
        pointer("maxItems", Int64),
        pointer("minItems", Int64),
        field("uniqueItems", Bool),
        pointer("multipleOf", Float),
        field("enum", Anys),
        pointer("maxProperties", Int64),
        pointer("minProperties", Int64),
        field("required", Texts),
        pointer("items", SchemaOrSchemas),
        field("allOf", Objects(&SCHEMA)),
        field("oneOf", Objects(&SCHEMA)),
        field("anyOf", Objects(&SCHEMA)),
        field("not", Object(&SCHEMA)),
        field("properties", MapOf(&SCHEMA)),
        pointer("additionalProperties", SchemaOrBool),
        field("patternProperties", MapOf(&SCHEMA)),
        field("dependencies", MapOfSchemaOrTexts),
        pointer("additionalItems", SchemaOrBool),
        field("definitions", MapOf(&SCHEMA)),
        field("externalDocs", Object(&EXTERNAL_DOCS)),
        pointer("example", Any),
        field("nullable", Bool).help("Allow null as a value."),
        pointer("x-kubernetes-preserve-unknown-fields", Bool)
            .help("Keep fields that the schema does not list."),
        field("x-kubernetes-embedded-resource", Bool)
            .help("The value is an object with its own apiVersion, kind and metadata."),
        field("x-kubernetes-int-or-string", Bool).help("Allow either an integer or a string."),
        field("x-kubernetes-list-map-keys", Texts)
            .help("Fields that identify an item in a list of type map."),
        pointer("x-kubernetes-list-type", Text)
            .help("How server-side apply merges the list: atomic (default), set or map."),
        pointer("x-kubernetes-map-type", Text)
            .help("How server-side apply merges the object: granular (default) or atomic."),
        field("x-kubernetes-validations", Objects(&RULE))
            .help("CEL rules. skiff stores them but does not evaluate them."),
    ],
};
