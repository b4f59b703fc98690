//! Health and reflection: what makes grpcurl and every other client work at once.

use std::assert_matches;

use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::{v1, v1alpha};

use crate::common::PATIENCE;
use crate::fake::{Fake, channel};

#[tokio::test]
async fn health_follows_readiness() {
    let node = Fake::default();
    let server = node.serve().await;
    let mut health = HealthClient::new(channel(&server).await);
    let of = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let mut watch = health.watch(of("")).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    for service in ["", "coterie.v1.Kv", "coterie.v1.Admin"] {
        let answer = health.check(of(service)).await.unwrap().into_inner();
        assert_eq!(answer.status(), ServingStatus::Serving);
    }
    assert_eq!(health.check(of("another")).await.unwrap_err().code(), Code::NotFound);

    node.state().not_ready = Some("it starts".to_owned());
    let answer = health.check(of("")).await.unwrap().into_inner();
    assert_eq!(answer.status(), ServingStatus::NotServing);
    let change = tokio::time::timeout(PATIENCE, watch.message()).await.unwrap();
    assert_eq!(change.unwrap().unwrap().status(), ServingStatus::NotServing);
}

#[tokio::test]
async fn both_versions_of_reflection_name_the_services() {
    let server = Fake::default().serve().await;
    let channel = channel(&server).await;
    let mut client = v1::server_reflection_client::ServerReflectionClient::new(channel.clone());
    let request = v1::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(v1::server_reflection_request::MessageRequest::ListServices(
            String::new(),
        )),
    };
    let mut answers =
        client.server_reflection_info(tokio_stream::once(request)).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response.unwrap();
    let v1::server_reflection_response::MessageResponse::ListServicesResponse(list) = answer else {
        panic!("not a list: {answer:?}");
    };
    let names: Vec<&str> = list.service.iter().map(|service| &service.name[..]).collect();
    for name in ["coterie.v1.Kv", "coterie.v1.Admin", "coterie.v1.Cluster", "grpc.health.v1.Health"]
    {
        assert!(names.contains(&name), "{name} is not in {names:?}");
    }

    let mut client = v1alpha::server_reflection_client::ServerReflectionClient::new(channel);
    let symbol = "coterie.v1.SetRequest".to_owned();
    let request = v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(
            v1alpha::server_reflection_request::MessageRequest::FileContainingSymbol(symbol),
        ),
    };
    let mut answers =
        client.server_reflection_info(tokio_stream::once(request)).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response.unwrap();
    assert_matches!(
        answer,
        v1alpha::server_reflection_response::MessageResponse::FileDescriptorResponse(_)
    );
}

/// Both versions have the same messages in different packages.
macro_rules! resolves_error_details {
    ($test:ident, $version:ident) => {
        #[tokio::test]
        async fn $test() {
            use prost::Message as _;
            use $version::server_reflection_client::ServerReflectionClient;
            use $version::server_reflection_request::MessageRequest;
            use $version::server_reflection_response::MessageResponse;

            let server = Fake::default().serve().await;
            let mut client = ServerReflectionClient::new(channel(&server).await)
                .send_compressed(tonic::codec::CompressionEncoding::Gzip);
            let types = ["Status", "ErrorInfo", "RetryInfo", "BadRequest"];
            let symbol = |name| MessageRequest::FileContainingSymbol(format!("google.rpc.{name}"));
            let mut wanted = Vec::from(types.map(symbol));
            while let Some(request) = wanted.pop() {
                let request = $version::ServerReflectionRequest {
                    host: String::new(),
                    message_request: Some(request),
                };
                let answers = client.server_reflection_info(tokio_stream::once(request)).await;
                let answer = answers.unwrap().into_inner().message().await.unwrap().unwrap();
                let Some(MessageResponse::FileDescriptorResponse(files)) = answer.message_response
                else {
                    panic!("not a file");
                };
                let file = &files.file_descriptor_proto[0][..];
                let file = prost_types::FileDescriptorProto::decode(file).unwrap();
                wanted.extend(file.dependency.into_iter().map(MessageRequest::FileByFilename));
            }
        }
    };
}

resolves_error_details!(reflection_v1_has_the_error_details_and_their_imports, v1);
resolves_error_details!(reflection_v1alpha_has_the_error_details_and_their_imports, v1alpha);
