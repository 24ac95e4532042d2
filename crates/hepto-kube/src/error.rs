//! Failure of a request.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;

use kube::runtime::watcher;

/// Failure of an API request. Its text is a detail for a coded message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A credential file is malformed, or k3s has not written it yet.
    #[error("{} is missing or invalid: {reason}", .path.display())]
    Credentials {
        /// Host path of the file.
        path: PathBuf,
        /// Error from rustls.
        reason: String,
    },
    /// There was no complete response.
    #[error("{address} {reason}")]
    Unreachable {
        /// Address of the server.
        address: SocketAddr,
        /// Phrased to follow the address.
        reason: String,
    },
    /// The server rejected the request.
    #[error("the API server returned {code}: {message}")]
    Status {
        /// The HTTP status code.
        code: u16,
        /// Message from the response.
        message: String,
    },
    /// The response is malformed, or a watch was interrupted.
    #[error("unexpected response: {0}")]
    Protocol(String),
    /// The caller's deadline has passed.
    #[error("the API server does not respond in time")]
    Timeout,
    /// There is no endpoint to send the request to.
    #[error("no master is reachable")]
    NoMaster,
    /// The async runtime of a command cannot be created.
    #[error("cannot create the client: {0}")]
    Runtime(ErrorKind),
}

impl Error {
    /// Returns the HTTP status code if the server responded.
    pub fn status(&self) -> Option<u16> {
        match self {
            Error::Status { code, .. } => Some(*code),
            _ => None,
        }
    }

    pub(crate) fn timed_out(address: SocketAddr) -> Error {
        Error::unreachable(address, &io::Error::from(ErrorKind::TimedOut))
    }

    /// Describes a connection error for the operator. The libraries' own messages are meant for
    /// programmers and contain links.
    pub fn unreachable(address: SocketAddr, error: &(dyn std::error::Error + 'static)) -> Error {
        // `source` of an I/O error skips the error that it wraps.
        let causes = std::iter::successors(Some(error), |&error| {
            match error.downcast_ref().and_then(io::Error::get_ref) {
                Some(inner) => Some(inner),
                None => error.source(),
            }
        });
        let mut kind = ErrorKind::UnexpectedEof;
        for cause in causes {
            if let Some(error) = cause.downcast_ref() {
                let reason = describe_tls_error(error).into();
                return Error::Unreachable { address, reason };
            }
            kind = cause.downcast_ref().map_or(kind, io::Error::kind);
        }
        let reason = describe_io_error(kind);
        Error::Unreachable { address, reason }
    }
}

fn describe_io_error(kind: ErrorKind) -> String {
    match kind {
        ErrorKind::ConnectionRefused => "refuses connections".into(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "does not respond in time".into(),
        ErrorKind::UnexpectedEof
        | ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted
        | ErrorKind::BrokenPipe => "closed the connection before responding".into(),
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => "cannot be reached".into(),
        kind => format!("does not respond: {kind}"),
    }
}

fn describe_tls_error(error: &rustls::Error) -> &'static str {
    use rustls::{CertificateError as Certificate, Error};
    match error {
        Error::InvalidCertificate(Certificate::Expired | Certificate::ExpiredContext { .. }) => {
            "has an expired certificate"
        }
        Error::InvalidCertificate(
            Certificate::NotValidYet | Certificate::NotValidYetContext { .. },
        ) => "has a certificate that is not valid yet: this machine's clock is wrong",
        Error::InvalidCertificate(_) => "has a certificate from another cluster",
        Error::AlertReceived(_) => "rejects this node's certificate",
        _ => "does not use a TLS protocol that this node supports",
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Error {
        match error {
            kube::Error::Api(status) => Error::Status {
                code: status.code,
                message: status.message,
            },
            kube::Error::Service(error) => match error.downcast() {
                Ok(own) => *own,
                Err(other) => Error::Protocol(other.to_string()),
            },
            other => Error::Protocol(other.to_string()),
        }
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Error {
        Error::Protocol(error.to_string())
    }
}

impl From<watcher::Error> for Error {
    fn from(error: watcher::Error) -> Error {
        match error {
            watcher::Error::InitialListFailed(error)
            | watcher::Error::WatchStartFailed(error)
            | watcher::Error::WatchFailed(error) => error.into(),
            watcher::Error::WatchError(status) => kube::Error::Api(status).into(),
            other @ watcher::Error::NoResourceVersion => Error::Protocol(other.to_string()),
        }
    }
}

/// Treats the responses with one of the HTTP status `codes` as "no result".
pub fn tolerate<T>(codes: &[u16], result: Result<T, impl Into<Error>>) -> Result<Option<T>, Error> {
    match result.map_err(Into::into) {
        Ok(value) => Ok(Some(value)),
        Err(Error::Status { code, .. }) if codes.contains(&code) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The object does not exist.
pub const NOT_FOUND: u16 = 404;
/// Another client has changed or created the object first.
pub const CONFLICT: u16 = 409;
/// For an eviction: a disruption budget forbids it for now.
pub const TOO_MANY_REQUESTS: u16 = 429;
