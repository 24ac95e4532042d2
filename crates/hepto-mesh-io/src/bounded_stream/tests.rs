use super::*;
use hepto_lab::testing::TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

fn header(length: u32) -> Vec<u8> {
    [&[ENCRYPTED_TAG, 0][..], &length.to_be_bytes()].concat()
}

#[test]
fn frame_state_advances_with_each_read() {
    let state = FrameState::Start.advance(&[LABEL_TAG, 1, b'x']).unwrap();
    assert_eq!(state, FrameState::Labelled);
    let state = state.advance(&header(1000)).unwrap();
    assert_eq!(state, FrameState::Body(1000));
    assert!(state.check_read(1000 + 12 + 16).is_ok());
    assert!(
        state
            .check_read(1000 + FrameState::MAX_CIPHER_OVERHEAD + 1)
            .is_err()
    );
    assert_eq!(state.advance(&[0; 1028]).unwrap(), FrameState::Done);
    assert!(FrameState::Done.check_read(1).is_err());
}

#[test]
fn oversized_and_plaintext_frames_are_refused_at_header() {
    assert!(FrameState::Start.advance(&header(MAX_FRAME_BYTES)).is_ok());
    assert!(
        FrameState::Start
            .advance(&header(MAX_FRAME_BYTES + 1))
            .is_err()
    );
    assert!(FrameState::Labelled.advance(&header(u32::MAX)).is_err());
    // A second label, a plaintext message, an empty read.
    assert!(FrameState::Labelled.advance(&[LABEL_TAG, 1, b'x']).is_err());
    assert!(FrameState::Start.advance(&[1, 2, 3]).is_err());
    assert!(FrameState::Start.advance(&[]).is_err());
}

async fn listener(address: &str) -> (BoundedListener, Limiter) {
    let limiter = Limiter::default();
    let layer = BoundedTcp::new(limiter.clone()).await.unwrap();
    (layer.bind(address.parse().unwrap()).await.unwrap(), limiter)
}

async fn connect(from: &str, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
    timeout(TIMEOUT, socket.connect(to)).await.unwrap().unwrap()
}

async fn is_closed(mut stream: TcpStream) -> bool {
    !matches!(
        timeout(TIMEOUT, stream.read(&mut [0]))
            .await
            .expect("neither EOF nor data before the timeout"),
        Ok(1..)
    )
}

#[tokio::test]
async fn per_ip_limit_holds_until_a_connection_closes() {
    let (listener, limiter) = listener("127.0.0.1:0").await;
    let to = listener.local_addr();
    let mut accepted = Vec::new();
    let mut clients = Vec::new();
    for _ in 0..MAX_CONNECTIONS_PER_IP {
        clients.push(connect("127.0.0.1", to).await);
        accepted.push(listener.accept().await.unwrap());
    }
    let accepting = tokio::spawn(async move { listener.accept().await.map(|(_, from)| from) });
    assert!(is_closed(connect("127.0.0.1", to).await).await);
    assert_eq!(limiter.refused_connections(), 1);
    accepted.pop();
    let next = connect("127.0.0.1", to).await;
    let from = timeout(TIMEOUT, accepting).await.unwrap().unwrap().unwrap();
    assert_eq!(from, next.local_addr().unwrap());
}

#[tokio::test]
async fn total_connection_limit_is_enforced() {
    let (listener, limiter) = listener("127.0.0.1:0").await;
    let to = listener.local_addr();
    let mut accepted = Vec::new();
    let mut clients = Vec::new();
    for i in 0..MAX_CONNECTIONS {
        clients.push(connect(&format!("127.0.1.{}", 1 + i / MAX_CONNECTIONS_PER_IP), to).await);
        accepted.push(listener.accept().await.unwrap());
    }
    let accepting = tokio::spawn(async move { listener.accept().await });
    assert!(is_closed(connect("127.0.1.200", to).await).await);
    assert_eq!(limiter.refused_connections(), 1);
    accepting.abort();
    drop(accepted);
    assert_eq!(limiter.connections().total, 0);
    assert!(limiter.connections().per_ip.is_empty());
}

#[tokio::test]
async fn huge_frame_length_is_refused_before_allocation() {
    let (listener, limiter) = listener("127.0.0.1:0").await;
    let mut attacker = connect("127.0.0.1", listener.local_addr()).await;
    attacker.write_all(&header(u32::MAX)).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    let (mut reader, _writer) = stream.split();
    let mut tag = [0; 1];
    ProtoReader::peek_exact(&mut reader, &mut tag)
        .await
        .unwrap();
    assert_eq!(tag, [ENCRYPTED_TAG]);
    let error = ProtoReader::read_exact(&mut reader, &mut [0; ENCRYPTED_HEADER_BYTES])
        .await
        .unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert_eq!(limiter.refused_frames(), 1);
}
