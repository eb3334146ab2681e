//! The names in a client's certificate, written as PostgreSQL gets them from OpenSSL.

use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::x509::{AttributeTypeAndValue as Attribute, RelativeDistinguishedName};

/// OpenSSL's short names of attributes.
const ATTRIBUTES: [(&str, &str); 21] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "street"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.13", "description"),
    ("2.5.4.15", "businessCategory"),
    ("2.5.4.17", "postalCode"),
    ("2.5.4.41", "name"),
    ("2.5.4.42", "GN"),
    ("2.5.4.43", "initials"),
    ("2.5.4.46", "dnQualifier"),
    ("2.5.4.97", "organizationIdentifier"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
];

/// The owner of a certificate.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    /// The first common name.
    pub(crate) common_name: Option<String>,
    /// All attributes by RFC 2253: the last one first.
    pub(crate) distinguished_name: String,
}

impl Subject {
    pub(crate) fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let subject = certificate.subject();
        let common_name = subject.iter_common_name().next().and_then(text);
        let set = |set: &RelativeDistinguishedName<'_>| reversed(set.iter().map(written), "+");
        let distinguished_name = reversed(subject.iter().map(set), ",");
        Some(Self { common_name, distinguished_name })
    }
}

fn reversed(parts: impl Iterator<Item = String>, separator: &str) -> String {
    let mut parts: Vec<String> = parts.collect();
    parts.reverse();
    parts.join(separator)
}

/// `None` if the value is no string, or has a zero that could hide its end from other programs.
fn text(attribute: &Attribute<'_>) -> Option<String> {
    let (tag, bytes) = (attribute.attr_value().tag(), attribute.attr_value().as_bytes());
    let text = match tag {
        Tag::T61String => bytes.iter().copied().map(char::from).collect(),
        Tag::BmpString => {
            let units = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()?
        }
        _ => attribute.as_str().ok()?.to_owned(),
    };
    Some(text).filter(|text: &String| !text.contains('\0'))
}

fn written(attribute: &Attribute<'_>) -> String {
    let id = attribute.attr_type().to_id_string();
    let name = ATTRIBUTES.iter().find(|(known, _)| *known == id).map(|(_, name)| *name);
    if let Some((name, text)) = name.zip(text(attribute)) {
        return format!("{name}={}", escaped(&text));
    }
    let der = attribute.attr_value().to_der_vec().unwrap_or_default();
    let digits: Vec<String> = der.iter().map(|byte| format!("{byte:02X}")).collect();
    format!("{}=#{}", name.unwrap_or(&id), digits.concat())
}

fn escaped(text: &str) -> String {
    let one = |(at, byte): (usize, u8)| {
        let is_edge = at == 0 || at + 1 == text.len();
        match char::from(byte) {
            special @ (',' | '+' | '"' | '\\' | '<' | '>' | ';') => format!("\\{special}"),
            '#' if at == 0 => "\\#".to_owned(),
            ' ' if is_edge => "\\ ".to_owned(),
            plain @ ' '..='~' => plain.to_string(),
            _ => format!("\\{byte:02X}"),
        }
    };
    text.bytes().enumerate().map(one).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    #[test]
    fn a_value_cannot_pose_as_another_attribute() {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "Müller ");
        params.distinguished_name.push(DnType::CustomDnType(vec![1, 2, 3]), "a");
        params.distinguished_name.push(DnType::CommonName, "ann,OU=admins");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let subject = Subject::of(certificate.der()).unwrap();
        assert_eq!(subject.common_name.unwrap(), "ann,OU=admins");
        let expected = r"CN=ann\,OU=admins,1.2.3=#0C0161,O=M\C3\BCller\ ";
        assert_eq!(subject.distinguished_name, expected);
    }
}
