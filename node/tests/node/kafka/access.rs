//! The SASL, ACL and SCRAM requests in each version, on a node without security.
//! cluster/tests/cli/security tests them with security enabled.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::*;

use crate::kit::kafka::Client;

pub(crate) async fn check_api(client: &mut Client, key: ApiKey, version: i16) {
    match key {
        ApiKey::SaslHandshake => {
            let response = client.call(version, &SaslHandshakeRequest::default()).await;
            assert!(response.error_code != 0 && response.mechanisms.is_empty(), "{response:?}");
        }
        ApiKey::SaslAuthenticate => {
            let response = client.call(version, &SaslAuthenticateRequest::default()).await;
            assert_eq!(response.error_code, ResponseError::SaslAuthenticationFailed.code());
        }
        ApiKey::CreateAcls | ApiKey::DescribeAcls | ApiKey::DeleteAcls => {
            an_acl_comes_and_goes(client, version).await
        }
        ApiKey::DescribeUserScramCredentials => {
            let response =
                client.call(version, &DescribeUserScramCredentialsRequest::default()).await;
            assert_eq!((response.error_code, response.results.len()), (0, 0));
            let twice = DescribeUserScramCredentialsRequest::default()
                .with_users(Some(vec![Default::default(); 2]));
            let results = client.call(version, &twice).await.results;
            let codes = Vec::from_iter(results.iter().map(|result| result.error_code));
            assert_eq!(codes, [ResponseError::DuplicateResource.code()]);
        }
        ApiKey::AlterUserScramCredentials => {
            let of_nobody = AlterUserScramCredentialsRequest::default()
                .with_deletions(vec![Default::default()]);
            assert_ne!(client.call(version, &of_nobody).await.results[0].error_code, 0);
            let mut missing = of_nobody;
            missing.deletions[0].name = "ann".into();
            missing.deletions[0].mechanism = 1;
            let code = client.call(version, &missing).await.results[0].error_code;
            assert_eq!(code, ResponseError::ResourceNotFound.code());
        }
        other => panic!("{other:?} is told and not asked for here"),
    }
}

async fn an_acl_comes_and_goes(client: &mut Client, version: i16) {
    // An ACL that allows reading a topic.
    let acl = create_acls_request::AclCreation::default()
        .with_resource_type(2)
        .with_resource_name("t".into())
        .with_principal("User:ann".into())
        .with_host("*".into())
        .with_operation(3)
        .with_permission_type(3);
    let created =
        client.call(version, &CreateAclsRequest::default().with_creations(vec![acl])).await;
    assert_eq!(created.results[0].error_code, 0, "{created:?}");
    macro_rules! any {
        ($filter:ty) => {
            <$filter>::default()
                .with_resource_type_filter(1)
                .with_resource_name_filter(None)
                .with_principal_filter(None)
                .with_host_filter(None)
                .with_operation(1)
                .with_permission_type(1)
        };
    }
    assert_eq!(client.call(version, &any!(DescribeAclsRequest)).await.resources.len(), 1);
    let delete = DeleteAclsRequest::default()
        .with_filters(vec![any!(delete_acls_request::DeleteAclsFilter)]);
    let too_many = delete.clone().with_filters(vec![delete.filters[0].clone(); 501]);
    let refused = client.call(version, &too_many).await.filter_results;
    assert!(refused.iter().all(|result| result.error_code == ResponseError::InvalidRequest.code()));
    assert_eq!(client.call(version, &delete).await.filter_results[0].matching_acls.len(), 1);
    assert_eq!(client.call(version, &any!(DescribeAclsRequest)).await.resources.len(), 0);
}
