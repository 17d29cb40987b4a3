//! Shortens the compiler's proofs that a future is `Send`.

/// Implements `Send` and `Sync` for a struct, and fails to compile unless every field has both.
///
/// The compiler would derive the same, but it repeats that proof for each async function that holds
/// the struct. For a large, recursive type, this takes up to a second each time.
///
/// ```
/// struct Cache { names: Vec<String>, size: usize }
/// skiff_proto::thread_safe!(Cache { names, size });
/// ```
///
/// A field that is not thread-safe is an error:
///
/// ```compile_fail,E0277
/// struct Cache { size: std::cell::Cell<usize> }
/// skiff_proto::thread_safe!(Cache { size });
/// ```
///
/// So is a field that is not listed:
///
/// ```compile_fail
/// struct Cache { names: Vec<String>, size: usize }
/// skiff_proto::thread_safe!(Cache { names });
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! thread_safe {
    ($name:ident { $($field:ident),+ $(,)? }) => {
        // SAFETY: the function below names every field, and requires that it is Send and Sync.
        unsafe impl Send for $name {}
        // SAFETY: as above.
        unsafe impl Sync for $name {}
        const _: fn(&$name) = |$name { $($field),+ }| {
            fn check<T: Send + Sync>(_: &T) {}
            $(check($field);)+
        };
    };
}
