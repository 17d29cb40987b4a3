//! Recognizes the errors of rustls. hyper and tonic pass them on only as text.

/// Why a TLS connection has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFailure {
    /// The peer does not use TLS.
    NotTls,
    /// The peer has sent a message that cannot be decoded.
    Corrupt,
    /// No trusted CA has signed the peer's certificate.
    UnknownIssuer,
    /// A trusted CA has the name of the certificate's issuer, but another key.
    BadSignature,
    /// The peer's certificate has another fault, such as its name or its dates.
    InvalidCertificate,
    /// The peer supports none of the offered application protocols.
    NoApplicationProtocol,
    /// The peer requires a client certificate, or rejects this one as bad.
    ClientCertificate,
    /// The peer has sent another fatal alert.
    Alert,
}

/// The first match counts.
const PHRASES: [(&str, TlsFailure); 10] = [
    ("InvalidContentType", TlsFailure::NotTls),
    ("corrupt message", TlsFailure::Corrupt),
    ("UnknownIssuer", TlsFailure::UnknownIssuer),
    ("peer certificate: BadSignature", TlsFailure::BadSignature),
    ("peer certificate", TlsFailure::InvalidCertificate),
    ("NoApplicationProtocol", TlsFailure::NoApplicationProtocol),
    ("CertificateRequired", TlsFailure::ClientCertificate),
    ("certificate required", TlsFailure::ClientCertificate),
    ("BadCertificate", TlsFailure::ClientCertificate),
    ("fatal alert", TlsFailure::Alert),
];

impl TlsFailure {
    /// `text` is an error with its sources.
    pub fn find(text: &str) -> Option<Self> {
        let (_, failure) = PHRASES.into_iter().find(|(phrase, _)| text.contains(phrase))?;
        Some(failure)
    }
}

#[cfg(test)]
mod tests {
    use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

    use super::*;

    #[test]
    fn the_phrases_are_those_of_this_version_of_rustls() {
        let alert = Error::AlertReceived;
        for (error, expected) in [
            (InvalidMessage::InvalidContentType.into(), TlsFailure::NotTls),
            (InvalidMessage::MessageTooLarge.into(), TlsFailure::Corrupt),
            (CertificateError::UnknownIssuer.into(), TlsFailure::UnknownIssuer),
            (CertificateError::BadSignature.into(), TlsFailure::BadSignature),
            (CertificateError::Expired.into(), TlsFailure::InvalidCertificate),
            (alert(AlertDescription::NoApplicationProtocol), TlsFailure::NoApplicationProtocol),
            (alert(AlertDescription::CertificateRequired), TlsFailure::ClientCertificate),
            (alert(AlertDescription::BadCertificate), TlsFailure::ClientCertificate),
            (alert(AlertDescription::UnknownCA), TlsFailure::Alert),
        ] {
            assert_eq!(TlsFailure::find(&error.to_string()), Some(expected), "{error}");
        }
        assert_eq!(TlsFailure::find("connection refused"), None);
    }
}
