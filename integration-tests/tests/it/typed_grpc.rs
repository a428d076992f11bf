//! Tests the managers' typed gRPC services with grpcurl. The scenarios are in `clients/deployment/typed_grpc.py`.

use crate::deployment::scenario;

#[test]
fn grpcurl_manages_a_cluster_by_reflection_alone() {
    scenario("typed_services");
}

#[test]
fn followers_name_the_leader_and_a_retry_survives_its_failure() {
    scenario("typed_followers");
}

#[test]
fn typed_calls_without_certificates_work_only_in_insecure_mode() {
    scenario("typed_services_without_certificates");
}
