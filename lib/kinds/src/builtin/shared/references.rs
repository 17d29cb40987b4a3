//! How one object names another.

use crate::field_table::tables;

tables! {
    /// Identifies another object.
    pub(crate) static OBJECT_REFERENCE = "ObjectReference".atomic() {
        /// Kind of the object.
        1: string("kind"),
        /// Namespace of the object.
        2: string("namespace"),
        /// Name of the object.
        3: string("name"),
        /// UID of the object.
        4: text("uid", "UID"),
        /// API group and version of the object.
        5: string("apiVersion"),
        /// Version of the object when the reference was made.
        6: string("resourceVersion"),
        /// Narrows the reference to part of the object, such as spec.containers{web}.
        7: string("fieldPath"),
    }

    /// Identifies an object in the same namespace.
    pub(crate) static LOCAL_OBJECT_REFERENCE = "LocalObjectReference".atomic() {
        /// Name of the object.
        1: string("name"),
    }

    /// Identifies an object of any kind in the same namespace.
    pub(crate) static TYPED_LOCAL_OBJECT_REFERENCE = "TypedLocalObjectReference".atomic() {
        /// API group of the object. Omit it for the core group.
        1: string("apiGroup").pointer().always(),
        /// Kind of the object.
        2: string("kind").required(),
        /// Name of the object.
        3: string("name").required(),
    }
}
