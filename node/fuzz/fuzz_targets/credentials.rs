//! Any bytes as the metadata value `authorization`, as SASL PLAIN or OAUTHBEARER, and as a token.
#![no_main]

#[expect(dead_code, reason = "the node uses more of it than is parsed here")]
#[path = "../../../lib/tls/src/credentials.rs"]
mod credentials;

use credentials::{Credentials, Secret, Token};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let bearer = Credentials::of_bearer(input);
    assert!(!matches!(bearer, Some(Credentials::Password(..))));
    for read in [Credentials::of_header(input), bearer].into_iter().flatten() {
        let again = Credentials::of_header(read.to_header().expose().as_bytes());
        assert_eq!(again.as_ref(), Some(&read));
        if let Credentials::Token(text) = read {
            only_the_issued_token_passes(&text);
        }
    }
    if let Some(read) = Credentials::of_plain(input) {
        let Credentials::Password(user, password) = read else { panic!("PLAIN gave a token") };
        // No byte is lost, and nobody acts as another user.
        let sent = |acts_as: &str| [acts_as, &user, password.expose()].join("\0").into_bytes();
        assert!(input == sent("") || input == sent(&user));
    }
    if let (Some(id), Some(random)) = (input.first_chunk(), input.last_chunk()) {
        let id = u64::from_be_bytes(*id);
        assert_eq!(Token::of(&Token::text(id, *random)).map(|token| token.id), Some(id));
    }
});

/// The issued token is among the seed inputs, so many inputs are close to it.
fn only_the_issued_token_passes(text: &Secret) {
    let Some(token) = Token::of(text) else { return };
    let issued = Token::text(0xab, [0; 32]);
    let kept = Token::of(&issued).expect("our own token");
    assert_eq!(token.has_hash(&kept.hash), *text == issued);
}
