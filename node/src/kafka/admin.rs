//! Requests of tools that administer a cluster, and the files that answer them.

use std::sync::Arc;

use futures::FutureExt as _;
use kafka_protocol::messages::ApiKey;

use super::api::{Answering, NotARequest, Request};
use super::{acls, configs, log_dirs, nodes, users};
use crate::service::Door;

/// Takes a request in.
pub(super) fn take(door: Arc<Door>, request: Request) -> Result<Answering, NotARequest> {
    Ok(match request.what.key {
        ApiKey::DescribeConfigs => {
            let describe = request.decode()?;
            async move { request.answer(&configs::describe(&door, describe).await) }.boxed()
        }
        ApiKey::IncrementalAlterConfigs => {
            let alter = request.decode()?;
            async move { request.answer(&configs::alter(&door, alter).await) }.boxed()
        }
        ApiKey::AlterConfigs => {
            let replace = request.decode()?;
            async move { request.answer(&configs::replace(&door, replace).await) }.boxed()
        }
        ApiKey::DescribeLogDirs => {
            let describe = request.decode()?;
            async move { request.answer(&log_dirs::describe(&door, &describe)) }.boxed()
        }
        ApiKey::DescribeCluster => {
            let describe = request.decode()?;
            async move { request.answer(&nodes::describe(&door, &describe)) }.boxed()
        }
        ApiKey::DescribeAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::describe(&door, asked).await) }.boxed()
        }
        ApiKey::CreateAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::create(&door, asked).await) }.boxed()
        }
        ApiKey::DeleteAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::delete(&door, asked).await) }.boxed()
        }
        ApiKey::DescribeUserScramCredentials => {
            let asked = request.decode()?;
            async move { request.answer(&users::describe(&door, asked).await) }.boxed()
        }
        ApiKey::AlterUserScramCredentials => {
            let asked = request.decode()?;
            async move { request.answer(&users::alter(&door, asked).await) }.boxed()
        }
        key => return Err(NotARequest::Unsupported { key: key as i16, version: request.version }),
    })
}
