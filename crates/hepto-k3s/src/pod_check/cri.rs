//! Creates and removes a pod sandbox through the Container Runtime Interface (CRI), which is gRPC
//! on containerd's socket. The field numbers are those of `runtime.v1` in k8s.io/cri-api.

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request};
use percent_encoding::percent_decode;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::protobuf::{self, encode_field};

/// The name of the test pod. It appears in containerd's log.
pub const POD_NAME: &str = "hepto-node-pod-check";
/// The kubelet allows as long for a sandbox, including the pull of the pause image.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(240);
/// The owner's limits for pods apply there.
const CGROUP_PARENT: &str = "/kubepods/besteffort";
/// A gRPC message follows a compression flag and its 32-bit length.
const PREFIX_BYTES: usize = 5;

/// Starts a pod without containers, and removes it. `uid` must be new.
///
/// If the removal fails or never happens, the kubelet removes the pod as one that it does not know.
pub async fn run_test_pod(socket: &Path, uid: &str) -> io::Result<()> {
    let response = call(socket, "RunPodSandbox", &run_request(uid)).await?;
    let id = protobuf::field(&response, 1);
    let id = id.ok_or_else(|| io::Error::other("containerd's response has no sandbox ID"))?;
    // This also stops the sandbox.
    if let Err(error) = call(socket, "RemovePodSandbox", &encode_field(1, id)).await {
        tracing::debug!(%error, "cannot remove the test pod");
    }
    Ok(())
}

/// Encodes a `RunPodSandboxRequest`.
fn run_request(uid: &str) -> Vec<u8> {
    let name = encode_field(1, POD_NAME.as_bytes());
    let uid = encode_field(2, uid.as_bytes());
    let namespace = encode_field(3, b"kube-system");
    let metadata = encode_field(1, &[name, uid, namespace].concat());
    let hostname = encode_field(2, POD_NAME.as_bytes());
    let linux = encode_field(8, &encode_field(1, CGROUP_PARENT.as_bytes()));
    encode_field(1, &[metadata, hostname, linux].concat())
}

/// Calls a method on a new connection, and returns the response.
async fn call(socket: &Path, method: &str, message: &[u8]) -> io::Result<Vec<u8>> {
    let connect_and_exchange = async {
        let stream = UnixStream::connect(socket)
            .await
            .map_err(|error| io::Error::other(format!("cannot connect to containerd: {error}")))?;
        let (client, connection) = h2::client::handshake(stream).await.map_err(transport)?;
        // It exits when the client and its stream are dropped.
        tokio::spawn(connection);
        exchange(client, method, message).await
    };
    let result = timeout(REQUEST_TIMEOUT, connect_and_exchange).await;
    result.map_err(|_| {
        let seconds = REQUEST_TIMEOUT.as_secs();
        io::Error::other(format!("containerd did not respond within {seconds} s"))
    })?
}

async fn exchange(
    client: h2::client::SendRequest<Bytes>,
    method: &str,
    message: &[u8],
) -> io::Result<Vec<u8>> {
    let request = Request::post(format!(
        "http://localhost/runtime.v1.RuntimeService/{method}"
    ))
    .header("content-type", "application/grpc")
    .header("te", "trailers")
    .body(())
    .map_err(io::Error::other)?;
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    let frame = [&[0][..], &length.to_be_bytes(), message].concat();
    let mut client = client.ready().await.map_err(transport)?;
    let (response, mut stream) = client.send_request(request, false).map_err(transport)?;
    stream.send_data(frame.into(), true).map_err(transport)?;

    let (head, mut body) = response.await.map_err(transport)?.into_parts();
    // An error without a body has its status in the headers.
    if head.headers.contains_key("grpc-status") {
        return check_status(&head.headers).map(|()| Vec::new());
    }
    // No capacity is released, so the initial window of 64 KiB limits the response.
    let mut frame = Vec::new();
    while let Some(chunk) = body.data().await {
        frame.extend_from_slice(&chunk.map_err(transport)?);
    }
    let trailers = body.trailers().await.map_err(transport)?;
    check_status(&trailers.unwrap_or_default())?;
    Ok(frame.get(PREFIX_BYTES..).unwrap_or_default().to_vec())
}

fn check_status(headers: &HeaderMap) -> io::Result<()> {
    if headers.get("grpc-status").is_some_and(|code| code == "0") {
        return Ok(());
    }
    Err(match headers.get("grpc-message") {
        Some(message) => io::Error::other(percent_decode(message.as_bytes()).decode_utf8_lossy()),
        None => io::Error::other("containerd's response is an error without a message"),
    })
}

fn transport(error: h2::Error) -> io::Error {
    io::Error::other(format!("the connection to containerd failed: {error}"))
}

#[cfg(test)]
mod tests {
    use hepto_tests::CriServer;

    use super::*;

    #[tokio::test]
    async fn test_pod_is_removed_and_an_error_is_decoded() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("containerd.sock");
        let error = run_test_pod(&socket, "0").await.unwrap_err();
        assert!(error.to_string().starts_with("cannot connect"), "{error}");

        let server = CriServer::start(&socket, None);
        // Its length takes two bytes.
        let uid = "1".repeat(200);
        run_test_pod(&socket, &uid).await.unwrap();
        let [run] = &server.requests("RunPodSandbox")[..] else {
            panic!("not exactly one sandbox");
        };
        let config = protobuf::field(run, 1).unwrap();
        let metadata = protobuf::field(config, 1).unwrap();
        assert_eq!(protobuf::field(metadata, 2), Some(uid.as_bytes()));
        let removal = encode_field(1, CriServer::SANDBOX_ID.as_bytes());
        assert_eq!(server.requests("RemovePodSandbox"), [removal]);

        let message = "exec \"runc\": 100% cassé";
        server.set_error(Some(message));
        let error = run_test_pod(&socket, "2").await.unwrap_err();
        assert_eq!(error.to_string(), message);
        assert_eq!(server.requests("RemovePodSandbox").len(), 1);
    }
}
