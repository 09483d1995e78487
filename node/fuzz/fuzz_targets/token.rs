//! Any bytes as an issuer's token, and as the JSON of its header and claims.
#![no_main]

#[expect(dead_code, reason = "the node uses more of it than is parsed here")]
#[path = "../../oidc/src/token.rs"]
mod token;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use token::Token;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let lines = input.split(|byte| *byte == b'\n').map(|line| BASE64.encode(line));
    for text in [String::from_utf8_lossy(input).into(), Vec::from_iter(lines).join(".")] {
        let Some(token) = Token::parse(&text) else { continue };
        // The signature covers all but itself, so nothing that it leaves out changes the claims.
        let signature = text.trim().strip_prefix(token.signed).expect("it begins the token");
        assert_eq!(signature.rfind('.'), Some(0));
        let unsigned = format!("{}.", token.signed);
        assert_eq!(Token::parse(&unsigned).map(|it| it.claims), Some(token.claims));
    }
});
