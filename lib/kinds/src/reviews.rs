//! Questions that are asked by creating an object: who is this token, may they do that, who am I?
//! The answer is the object with its status; nothing is stored.

use serde_json::Value;
use skiff_proto::{FieldValidation, Resource, Status};

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::selector::LABEL_SELECTOR_REQUIREMENT;
use crate::decode::{Identity, decode_as};
use crate::field_table::{FieldTable, tables};

/// One kind of question.
pub struct Review {
    pub resource: Resource,
    pub kind: &'static str,
    pub namespaced: bool,
    pub fields: &'static FieldTable,
}

pub(crate) const AUTHENTICATION: &str = "authentication.k8s.io";
pub(crate) const AUTHORIZATION: &str = "authorization.k8s.io";

const fn review(
    group: &'static str,
    plural: &'static str,
    kind: &'static str,
    fields: &'static FieldTable,
) -> Review {
    // The local one alone is asked in a namespace.
    let namespaced = matches!(plural.as_bytes(), [b'l', b'o', b'c', b'a', b'l', ..]);
    Review { resource: Resource::new(group, "v1", plural), kind, namespaced, fields }
}

pub static TOKEN_REVIEW: Review =
    review(AUTHENTICATION, "tokenreviews", "TokenReview", &TOKEN_REVIEW_FIELDS);
pub static SELF_SUBJECT_REVIEW: Review =
    review(AUTHENTICATION, "selfsubjectreviews", "SelfSubjectReview", &SELF_FIELDS);
pub static SUBJECT_ACCESS_REVIEW: Review =
    review(AUTHORIZATION, "subjectaccessreviews", "SubjectAccessReview", &ACCESS_FIELDS);
pub static LOCAL_SUBJECT_ACCESS_REVIEW: Review =
    review(AUTHORIZATION, "localsubjectaccessreviews", "LocalSubjectAccessReview", &ACCESS_FIELDS);
pub static SELF_SUBJECT_ACCESS_REVIEW: Review =
    review(AUTHORIZATION, "selfsubjectaccessreviews", "SelfSubjectAccessReview", &ACCESS_FIELDS);
pub static SELF_SUBJECT_RULES_REVIEW: Review =
    review(AUTHORIZATION, "selfsubjectrulesreviews", "SelfSubjectRulesReview", &RULES_FIELDS);

/// The older way to bind a pod. Like a review, it can only be created and is not stored.
pub static BINDING: Review = Review {
    resource: Resource::new("", "v1", "bindings"),
    kind: "Binding",
    namespaced: true,
    fields: &crate::binding::BINDING,
};

/// In discovery order.
pub static REVIEWS: [&Review; 7] = [
    &BINDING,
    &TOKEN_REVIEW,
    &SELF_SUBJECT_REVIEW,
    &SUBJECT_ACCESS_REVIEW,
    &LOCAL_SUBJECT_ACCESS_REVIEW,
    &SELF_SUBJECT_ACCESS_REVIEW,
    &SELF_SUBJECT_RULES_REVIEW,
];

/// The body of `serviceaccounts/NAME/token`.
pub static TOKEN_REQUEST: Review =
    review(AUTHENTICATION, "serviceaccounts", "TokenRequest", &TOKEN_REQUEST_FIELDS);

pub fn find(resource: &Resource) -> Option<&'static Review> {
    REVIEWS.into_iter().find(|review| review.resource == *resource)
}

pub(crate) fn table_of(group: &str, kind: &str) -> Option<&'static FieldTable> {
    let mut all = REVIEWS.into_iter().chain([&TOKEN_REQUEST]);
    Some(all.find(|review| review.kind == kind && review.resource.group == group)?.fields)
}

impl Review {
    /// Reads the question, with the warnings that go with it.
    pub fn decode(
        &self,
        json: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        let Resource { group, version, .. } = &self.resource;
        decode_as(Identity { group, version, kind: self.kind }, self.fields, json, validation)
    }
}

tables! {
    static SELF_FIELDS = "SelfSubjectReview" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META).always(),
        2: object("status", &SELF_STATUS).always(),
    }

    static SELF_STATUS = "SelfSubjectReviewStatus" {
        1: object("userInfo", &USER_INFO).always(),
    }

    static USER_INFO = "UserInfo" {
        1: string("username"),
        2: string("uid"),
        3: strings("groups"),
        4: any("extra"),
    }

    static TOKEN_REVIEW_FIELDS = "TokenReview" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META).always(),
        2: object("spec", &TOKEN_REVIEW_SPEC).always(),
        3: object("status", &TOKEN_REVIEW_STATUS).always(),
    }

    static TOKEN_REVIEW_SPEC = "TokenReviewSpec" {
        1: string("token"),
        2: strings("audiences"),
    }

    static TOKEN_REVIEW_STATUS = "TokenReviewStatus" {
        1: boolean("authenticated"),
        2: object("user", &USER_INFO).always(),
        3: string("error"),
        4: strings("audiences"),
    }

    static TOKEN_REQUEST_FIELDS = "TokenRequest" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META).always(),
        2: object("spec", &TOKEN_REQUEST_SPEC).always(),
        3: object("status", &TOKEN_REQUEST_STATUS).always(),
    }

    static TOKEN_REQUEST_SPEC = "TokenRequestSpec" {
        1: strings("audiences").always(),
        3: object("boundObjectRef", &BOUND_OBJECT).pointer().always(),
        4: int64("expirationSeconds").pointer().always(),
    }

    static BOUND_OBJECT = "BoundObjectReference" {
        1: string("kind"),
        2: string("apiVersion"),
        3: string("name"),
        4: text("uid", "UID"),
    }

    static TOKEN_REQUEST_STATUS = "TokenRequestStatus" {
        1: string("token").required(),
        2: time("expirationTimestamp").required(),
    }

    static ACCESS_FIELDS = "SubjectAccessReview" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META).always(),
        2: object("spec", &ACCESS_SPEC).always(),
        3: object("status", &ACCESS_STATUS).always(),
    }

    static ACCESS_SPEC = "SubjectAccessReviewSpec" {
        1: object("resourceAttributes", &RESOURCE_ATTRIBUTES),
        2: object("nonResourceAttributes", &PATH_ATTRIBUTES),
        3: string("user"),
        4: strings("groups"),
        5: any("extra"),
        6: string("uid"),
    }

    static RESOURCE_ATTRIBUTES = "ResourceAttributes" {
        1: string("namespace"),
        2: string("verb"),
        3: string("group"),
        4: string("version"),
        5: string("resource"),
        6: string("subresource"),
        7: string("name"),
        8: object("fieldSelector", &SELECTOR_ATTRIBUTES),
        9: object("labelSelector", &SELECTOR_ATTRIBUTES),
    }

    // A requirement on a field has the same fields as one on a label.
    static SELECTOR_ATTRIBUTES = "LabelSelectorAttributes" {
        1: string("rawSelector"),
        2: objects("requirements", &LABEL_SELECTOR_REQUIREMENT),
    }

    static PATH_ATTRIBUTES = "NonResourceAttributes" {
        1: string("path"),
        2: string("verb"),
    }

    static ACCESS_STATUS = "SubjectAccessReviewStatus" {
        1: boolean("allowed").required(),
        2: string("reason"),
        3: string("evaluationError"),
        4: boolean("denied"),
    }

    static RULES_FIELDS = "SelfSubjectRulesReview" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META).always(),
        2: object("spec", &RULES_SPEC).always(),
        3: object("status", &RULES_STATUS).always(),
    }

    static RULES_SPEC = "SelfSubjectRulesReviewSpec" {
        1: string("namespace"),
    }

    static RULES_STATUS = "SubjectRulesReviewStatus" {
        1: objects("resourceRules", &RESOURCE_RULE).required(),
        2: objects("nonResourceRules", &PATH_RULE).required(),
        3: boolean("incomplete").required(),
        4: string("evaluationError"),
    }

    static RESOURCE_RULE = "ResourceRule" {
        1: strings("verbs").required(),
        2: strings("apiGroups"),
        3: strings("resources"),
        4: strings("resourceNames"),
    }

    static PATH_RULE = "NonResourceRule" {
        1: strings("verbs").required(),
        2: strings("nonResourceURLs"),
    }
}
