//! Examples of the requests about logins, ACLs and users.

use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::{self as m, create_acls_request::AclCreation};

use super::*;

pub(super) fn example(key: ApiKey, version: i16) -> Bytes {
    let user = text("User:ann");
    let bytes = Bytes::from_static(b"bytes");
    match key {
        ApiKey::SaslHandshake => {
            encoded(&m::SaslHandshakeRequest::default().with_mechanism(text("PLAIN")), version)
        }
        ApiKey::SaslAuthenticate => {
            encoded(&m::SaslAuthenticateRequest::default().with_auth_bytes(bytes), version)
        }
        ApiKey::DescribeAcls => {
            encoded(&m::DescribeAclsRequest::default().with_principal_filter(Some(user)), version)
        }
        ApiKey::CreateAcls => {
            let acl = AclCreation::default().with_principal(user).with_host(text("*"));
            encoded(&m::CreateAclsRequest::default().with_creations(vec![acl; 2]), version)
        }
        ApiKey::DeleteAcls => encoded(
            &m::DeleteAclsRequest::default().with_filters(vec![Default::default(); 2]),
            version,
        ),
        ApiKey::DescribeUserScramCredentials => {
            let users = Some(vec![Default::default(); 2]);
            encoded(&m::DescribeUserScramCredentialsRequest::default().with_users(users), version)
        }
        ApiKey::AlterUserScramCredentials => {
            let new = ScramCredentialUpsertion::default().with_name(user).with_salt(bytes);
            let request =
                m::AlterUserScramCredentialsRequest::default().with_upsertions(vec![new; 2]);
            encoded(&request.with_deletions(vec![Default::default(); 2]), version)
        }
        other => panic!("{other:?} is answered and has no example"),
    }
}
