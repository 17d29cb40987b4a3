//! Connects the ingress of an agent to the servers that sign its certificates.

use skiff_client::grpc::Channel;
use skiff_ingress::Signer;
use skiff_proto::Status;
use skiff_proto::grpc::join::IngressCertificateRequest;
use skiff_proto::grpc::join::join_client::JoinClient;

pub fn signer(channel: Channel) -> Signer {
    Box::new(move |host, csr| {
        let mut client = JoinClient::new(channel.clone());
        Box::pin(async move {
            let request = IngressCertificateRequest { host, csr: csr.into() };
            let response = client.ingress_certificate(request).await.map_err(Status::from)?;
            Ok(response.into_inner().cert_pem)
        })
    })
}
