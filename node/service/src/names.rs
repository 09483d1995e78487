//! Parses the names of topics, partitions and groups. An error starts with the kind of name.

use std::fmt;

use node_core::ids::{GroupName, TopicName, TransactionalId};

use super::error::ApiError;

/// A topic and partition number from a request. The partition may not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPartition {
    pub topic: TopicName,
    pub number: u32,
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.number)
    }
}

pub fn topic(name: &str) -> Result<TopicName, ApiError> {
    name.parse().map_err(|error| ApiError::invalid(format!("topic: {error}")))
}

pub fn group(name: &str) -> Result<GroupName, ApiError> {
    name.parse().map_err(|error| ApiError::invalid(format!("group: {error}")))
}

pub fn partition(topic_name: &str, number: u32) -> Result<TopicPartition, ApiError> {
    Ok(TopicPartition { topic: topic(topic_name)?, number })
}

pub fn transactional_id(id: &str) -> Result<TransactionalId, ApiError> {
    TransactionalId::new(id).map_err(|error| ApiError::invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use quipu_proto::v1::ErrorCode;

    use super::*;

    #[test]
    fn names_in_a_request_are_checked_and_named() {
        let error = topic("a b").expect_err("a blank");
        assert_eq!(error.code, ErrorCode::InvalidArgument);
        assert!(error.message.starts_with("topic: "), "{}", error.message);
        assert_eq!(group("").expect_err("nothing").code, ErrorCode::InvalidArgument);
    }
}
