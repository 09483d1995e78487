//! The encoding of access changes; see docs/formats/access.md.

use super::{
    AccessChange, AccessChanges, Mechanism, Operation, Pattern, ResourceKind, Rule, SecretBytes,
    TokenRecord, Verifier,
};
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::limits::{ACCESS_NAME_BYTES_MAX, ACCESS_ROWS_MAX, SALT_BYTES_MAX};

/// In a snapshot each user takes up to three changes: itself and two passwords.
const CHANGES_MAX: usize = 3 * ACCESS_ROWS_MAX;

/// The largest secret: the two keys of SCRAM-SHA-512.
const HIDDEN_BYTES_MAX: usize = 128;

impl AccessChanges {
    pub(crate) fn known_since(&self) -> FeatureLevel {
        let names_transactional_id = self.changes.iter().any(|change| {
            matches!(change, AccessChange::AddRule(rule) | AccessChange::RemoveRule(rule)
            if rule.resources.kind == ResourceKind::TransactionalId)
        });
        if self.changes.iter().any(AccessChange::names_issuer) {
            FeatureLevel::ISSUERS
        } else if names_transactional_id {
            FeatureLevel::TRANSACTIONS
        } else {
            FeatureLevel::ACCESS
        }
    }

    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.bytes(&self.pepper.0);
        writer.list(&self.changes, CHANGES_MAX, |writer, change| change.write(writer));
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<AccessChanges, DecodeError> {
        let pepper = hidden(reader)?;
        Ok(AccessChanges { pepper, changes: reader.list(CHANGES_MAX, 3, AccessChange::read)? })
    }
}

impl AccessChange {
    fn write(&self, writer: &mut Writer) {
        writer.u8(match self {
            Self::AddUser(_) => 1,
            Self::SetPassword(..) => 2,
            Self::RemoveUser(_) => 3,
            Self::AddToken(..) => 4,
            Self::RemoveToken(_) => 5,
            Self::AddRule(_) => 6,
            Self::RemoveRule(_) => 7,
            Self::SetQuota(..) => 8,
        });
        match self {
            Self::AddUser(user) | Self::RemoveUser(user) => writer.text(user),
            Self::SetPassword(user, mechanism, verifier) => {
                writer.text(user);
                writer.u8(mechanism.number());
                writer.option(verifier.as_ref(), |writer, verifier| {
                    writer.bytes(&verifier.salt);
                    writer.u32(verifier.iterations);
                    writer.bytes(&verifier.keys.0);
                });
            }
            Self::AddToken(id, token) => {
                writer.u64(*id);
                writer.text(&token.user);
                writer.bytes(&token.hash.0);
                writer.u64(token.ends_ms);
            }
            Self::RemoveToken(id) => writer.u64(*id),
            Self::AddRule(rule) | Self::RemoveRule(rule) => {
                writer.text(&rule.user);
                writer.u8(rule.resources.kind.number());
                writer.text(&rule.resources.name);
                writer.u8(rule.operation.number());
                writer.bool(rule.allows);
                writer.text(&rule.host);
            }
            Self::SetQuota(holder, quota) => {
                writer.text(&holder.to_string());
                quota.iter().for_each(|limit| writer.u64(*limit));
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<AccessChange, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::AddUser(name(reader)?),
            2 => Self::SetPassword(
                name(reader)?,
                numbered(reader, Mechanism::of_number)?,
                reader.option(verifier)?,
            ),
            3 => Self::RemoveUser(name(reader)?),
            4 => Self::AddToken(
                reader.u64()?,
                TokenRecord { user: name(reader)?, hash: hidden(reader)?, ends_ms: reader.u64()? },
            ),
            5 => Self::RemoveToken(reader.u64()?),
            6 => Self::AddRule(rule(reader)?),
            7 => Self::RemoveRule(rule(reader)?),
            8 => {
                let holder = reader.text("client:".len() + ACCESS_NAME_BYTES_MAX)?.parse();
                let holder = holder.map_err(|_| reader.invalid("a quota is nobody's"))?;
                Self::SetQuota(holder, [reader.u64()?, reader.u64()?, reader.u64()?])
            }
            kind => return Err(reader.unknown_kind(kind)),
        })
    }
}

fn verifier(reader: &mut Reader) -> Result<Verifier, DecodeError> {
    let salt = reader.bytes(SALT_BYTES_MAX)?;
    let iterations = reader.u32()?;
    Ok(Verifier { salt, iterations, keys: hidden(reader)? })
}

fn rule(reader: &mut Reader) -> Result<Rule, DecodeError> {
    Ok(Rule {
        user: name(reader)?,
        resources: Pattern {
            kind: numbered(reader, ResourceKind::of_number)?,
            name: name(reader)?,
        },
        operation: numbered(reader, Operation::of_number)?,
        allows: reader.bool()?,
        host: name(reader)?,
    })
}

fn numbered<T>(reader: &mut Reader, of_number: fn(u8) -> Option<T>) -> Result<T, DecodeError> {
    let number = reader.u8()?;
    of_number(number).ok_or_else(|| reader.unknown_kind(number))
}

fn name(reader: &mut Reader) -> Result<String, DecodeError> {
    reader.text(ACCESS_NAME_BYTES_MAX)
}

fn hidden(reader: &mut Reader) -> Result<SecretBytes, DecodeError> {
    reader.bytes(HIDDEN_BYTES_MAX).map(SecretBytes)
}
