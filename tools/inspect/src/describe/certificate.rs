//! A CertificateSigningRequest, with what its text asks for.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use skiff_kinds::builtin::certificates::certificate_signing_request;
use skiff_kinds::columns::pairs;
use skiff_kit::pki::request::SigningRequest;
use skiff_proto::duration;

use super::page::{Page, date};
use crate::fields::text;

pub fn request(page: &mut Page, object: &Value) {
    let (metadata, spec) = (&object["metadata"], &object["spec"]);
    page.field(0, "Name", text(metadata, &["name"]));
    page.field(0, "Labels", pairs(&metadata["labels"]));
    page.field(0, "Annotations", pairs(&metadata["annotations"]));
    page.field(0, "CreationTimestamp", date(text(metadata, &["creationTimestamp"])));
    page.field(0, "Requesting User", text(spec, &["username"]));
    page.field(0, "Signer", text(spec, &["signerName"]));
    if let Some(seconds) = spec["expirationSeconds"].as_u64() {
        let asked = duration::human(std::time::Duration::from_secs(seconds));
        page.field(0, "Requested Duration", asked);
    }
    page.field(0, "Status", certificate_signing_request::condition(object));
    let pem = STANDARD.decode(text(spec, &["request"])).unwrap_or_default();
    // The server takes none that does not read.
    let Ok(asked) = SigningRequest::read(&pem) else { return };
    page.section(0, "Subject");
    page.line(0, &format!("\tCommon Name:\t{}", asked.common_name));
    page.line(0, &format!("\tSerial Number:\t{}", asked.serial_number));
    for (title, values) in [
        ("Organization", &asked.organizations),
        ("Organizational Unit", &asked.organizational_units),
        ("Country", &asked.countries),
        ("Locality", &asked.localities),
        ("Province", &asked.provinces),
    ] {
        list(page, title, values);
    }
    let ips: Vec<String> = asked.ips.iter().map(ToString::to_string).collect();
    let names = [
        ("DNS Names", &asked.dns_names),
        ("Email Addresses", &asked.emails),
        ("URIs", &asked.uris),
        ("IP Addresses", &ips),
    ];
    if names.iter().any(|(_, values)| !values.is_empty()) {
        page.section(0, "Subject Alternative Names");
        names.iter().for_each(|(title, values)| list(page, title, values));
    }
}

fn list(page: &mut Page, title: &str, values: &[String]) {
    if !values.is_empty() {
        page.line(0, &format!("\t{title}:\t{}", values.join("\n\t\t")));
    }
}
