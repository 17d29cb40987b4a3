//! What a client wants to read: the `Accept` header, with its preferences. Pure.

use skiff_proto::Status;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Json,
    Yaml,
    Protobuf,
}

/// What becomes of the objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Shape {
    Whole,
    /// `PartialObjectMetadata`, or a list of them.
    Metadata,
    Table,
}

/// The versions that have Tables and `PartialObjectMetadata`. The types are the same in both.
pub const META_V1: &str = "meta.k8s.io/v1";
const META_V1BETA1: &str = "meta.k8s.io/v1beta1";

/// The format and shape of a response, and the `apiVersion` of a Table or of metadata.
type Negotiated = (Format, Shape, &'static str);

/// One of the things that a client takes.
struct Range<'a> {
    media: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
    /// In thousandths.
    preference: u32,
}

/// The first of the most wanted that there is. `typed`: the objects have messages in protobuf;
/// metadata always has.
pub fn negotiate(accept: &str, typed: bool) -> Result<Negotiated, Status> {
    choose(accept, typed, true)
}

/// Fails with 406 if the client accepts only a Table. Reviews and other responses that are not stored
/// objects have none.
pub fn check_without_table(accept: &str) -> Result<(), Status> {
    choose(accept, true, false).map(drop)
}

fn choose(accept: &str, typed: bool, has_table: bool) -> Result<Negotiated, Status> {
    let mut ranges: Vec<Range<'_>> = accept.split(',').filter_map(range).collect();
    if ranges.is_empty() {
        return Ok((Format::Json, Shape::Whole, META_V1));
    }
    ranges.sort_by_key(|range| std::cmp::Reverse(range.preference));
    let mut served = ranges.iter().filter_map(|range| range.served(typed));
    served.find(|(_, shape, _)| has_table || *shape != Shape::Table).ok_or_else(|| {
        let protobuf = if typed { ", application/vnd.kubernetes.protobuf" } else { "" };
        let message = format!(
            "only the following media types are accepted: application/json, application/yaml{protobuf}"
        );
        Status::new(("NotAcceptable", 406), message)
    })
}

/// Whether an encoding such as `gzip` is taken.
pub fn takes_encoding(accept_encoding: &str, encoding: &str) -> bool {
    let mut ranges = accept_encoding.split(',').filter_map(range);
    ranges.any(|range| range.media == encoding && range.preference > 0)
}

fn range(text: &str) -> Option<Range<'_>> {
    let mut parts = text.split(';').map(str::trim);
    let media = parts.next().filter(|media| !media.is_empty())?;
    let parameters: Vec<_> = parts.filter_map(|part| part.split_once('=')).collect();
    let quality = parameters.iter().find(|(key, _)| *key == "q");
    let preference = quality.and_then(|(_, q)| q.trim().parse::<f32>().ok()).unwrap_or(1.0);
    Some(Range { media, parameters, preference: (preference.clamp(0.0, 1.0) * 1000.0) as u32 })
}

impl Range<'_> {
    fn parameter(&self, key: &str) -> &str {
        self.parameters.iter().find(|(name, _)| *name == key).map_or("", |(_, value)| value)
    }

    fn served(&self, typed: bool) -> Option<Negotiated> {
        let format = match self.media {
            "application/json" | "application/*" | "*/*" => Format::Json,
            "application/yaml" => Format::Yaml,
            "application/vnd.kubernetes.protobuf" => Format::Protobuf,
            _ => return None,
        };
        let meta_version = match (self.parameter("g"), self.parameter("v")) {
            ("meta.k8s.io", "v1beta1") => META_V1BETA1,
            ("meta.k8s.io", "v1") => META_V1,
            _ if self.parameter("as").is_empty() => META_V1,
            _ => return None,
        };
        let shape = match self.parameter("as") {
            "" if self.parameter("g").is_empty() && self.parameter("v").is_empty() => Shape::Whole,
            "Table" => Shape::Table,
            "PartialObjectMetadata" | "PartialObjectMetadataList" => Shape::Metadata,
            _ => return None,
        };
        let is_made = match shape {
            _ if format != Format::Protobuf => true,
            Shape::Whole => typed,
            Shape::Metadata => true,
            Shape::Table => false,
        };
        (self.preference > 0 && is_made).then_some((format, shape, meta_version))
    }
}

/// Whether the client prefers a document `as` this kind of a group's version to the plain one.
pub fn prefers(accept: &str, kind: &str, group: &str, version: &str) -> bool {
    let mut ranges: Vec<Range<'_>> = accept.split(',').filter_map(range).collect();
    ranges.sort_by_key(|range| std::cmp::Reverse(range.preference));
    let is_it = |range: &Range<'_>| {
        let wanted = (range.parameter("as"), range.parameter("g"), range.parameter("v"));
        wanted == (kind, group, version)
    };
    ranges.iter().find(|range| range.parameter("as").is_empty() || is_it(range)).is_some_and(is_it)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_clients_send() {
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        let typed = "application/vnd.kubernetes.protobuf,application/json";
        let informer = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
        for (accept, format, shape) in [
            ("", Format::Json, Shape::Whole),
            ("*/*", Format::Json, Shape::Whole),
            ("application/json, */*", Format::Json, Shape::Whole),
            ("application/yaml", Format::Yaml, Shape::Whole),
            ("application/json;q=0.5, application/yaml;q=0.9", Format::Yaml, Shape::Whole),
            (typed, Format::Protobuf, Shape::Whole),
            ("application/json;stream=watch", Format::Json, Shape::Whole),
            (kubectl, Format::Json, Shape::Table),
            (informer, Format::Protobuf, Shape::Metadata),
        ] {
            assert_eq!(negotiate(accept, true), Ok((format, shape, META_V1)), "{accept}");
        }
        assert_eq!(negotiate(typed, false), Ok((Format::Json, Shape::Whole, META_V1)));
        let refused = negotiate("application/vnd.kubernetes.protobuf", false);
        assert_eq!(refused.map_err(|status| status.code), Err(406));
        for accept in ["text/html", "application/json;as=Table;g=x;v=v1", "application/json;q=0"] {
            assert_eq!(negotiate(accept, true).map_err(|status| status.code), Err(406), "{accept}");
        }
    }

    #[test]
    fn encodings_and_documents() {
        assert!(takes_encoding("br, gzip;q=0.5", "gzip"));
        assert!(!takes_encoding("gzip;q=0, identity", "gzip"));
        let discovery = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        let asks = |accept| prefers(accept, "APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2");
        assert!(asks(discovery));
        let (_, older) = discovery.split_once(',').expect("several");
        assert!(!asks(older) && !asks("application/json, */*"));
    }
}
