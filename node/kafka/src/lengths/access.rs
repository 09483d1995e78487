//! Length checks for the requests about SASL, ACLs and users.

use kafka_protocol::messages::ApiKey;

use super::{MalformedError, Walk, Walked};

pub(super) fn check(walk: &mut Walk<'_>, key: ApiKey) -> Walked {
    match key {
        ApiKey::SaslHandshake => walk.string(),
        ApiKey::SaslAuthenticate => walk.bytes(),
        ApiKey::DescribeAcls => acl(walk),
        ApiKey::CreateAcls | ApiKey::DeleteAcls => {
            walk.array(|entry| acl(entry).and_then(|()| entry.tags()))
        }
        ApiKey::DescribeUserScramCredentials => {
            walk.array(|user| user.string().and_then(|()| user.tags()))
        }
        ApiKey::AlterUserScramCredentials => {
            walk.array(|deleted| {
                deleted.string()?;
                deleted.fixed(1)?;
                deleted.tags()
            })?;
            // Name, mechanism, iterations, salt, salted password.
            walk.array(|new| {
                new.string()?;
                new.fixed(1 + 4)?;
                new.bytes()?;
                new.bytes()?;
                new.tags()
            })
        }
        _ => Err(MalformedError::Length),
    }
}

/// Resource type, name and pattern type; principal and host; operation and permission.
fn acl(walk: &mut Walk<'_>) -> Walked {
    walk.fixed(1)?;
    walk.string()?;
    walk.fixed(1)?;
    walk.strings(2)?;
    walk.fixed(1 + 1)
}
