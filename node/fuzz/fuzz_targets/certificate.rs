//! Any bytes as a certificate. Its owner's name goes into logs, so it must be one short line.
#![no_main]

#[expect(dead_code, reason = "the node uses more of it than is parsed here")]
#[path = "../../../lib/tls/src/certificate.rs"]
mod certificate;

use certificate::Certificate;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some(certificate) = Certificate::parse(input) else { return };
    assert!(certificate.subject.iter().all(|part| part.contains('=')));
    let name = certificate.to_string();
    assert!(name.chars().count() <= 200);
    assert!(!name.contains(|letter: char| letter.is_ascii_control()), "{name:?}");
    assert_eq!(Certificate::parse(&input[..input.len() - 1]), None);
});
