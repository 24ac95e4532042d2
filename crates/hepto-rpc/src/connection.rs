//! A blocking connection that sends and receives frames, each with a deadline.

use std::io::{self, ErrorKind, Read, Take, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::access::Rule;
use crate::envelope::{self, Envelope};
use crate::frame::{self, HEADER_BYTES, Header, Kind};
use crate::{Error, Rejection, compat};

/// The timeout for establishing a connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for each read and write.
const IO_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for a client to start its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The handler of a request with a longer timeout must send keepalives.
const MAX_SILENT_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval of keepalive frames while the peer waits.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A payload that arrives more slowly than this times out, so no peer holds a connection forever.
const MIN_BYTES_PER_SECOND: u64 = 4096;

/// Returns the time to wait for the next frame, when the wait for a response began at `start`.
pub fn frame_timeout(timeout: Duration, start: Instant) -> Duration {
    let remaining = timeout.saturating_sub(start.elapsed());
    if timeout > MAX_SILENT_TIMEOUT {
        return remaining.min(IO_TIMEOUT);
    }
    remaining
}

/// One side of a connection.
pub struct Connection {
    stream: TcpStream,
    /// The time by which the current frame must have arrived.
    deadline: Instant,
    /// The longest silence within the current frame.
    read_timeout: Duration,
    last_keepalive: Instant,
    /// JSON lines replace frames; see [`compat::LINE_PORT`].
    uses_lines: bool,
}

impl Connection {
    /// Connects from `source`.
    pub(crate) fn connect(source: IpAddr, address: SocketAddr) -> Result<Connection, Error> {
        let connect = || {
            let family = match address {
                SocketAddr::V4(_) => AddressFamily::INET,
                SocketAddr::V6(_) => AddressFamily::INET6,
            };
            let flags = SocketFlags::CLOEXEC;
            let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
            rustix::net::bind(&socket, &SocketAddr::new(source, 0))?;
            // SO_SNDTIMEO also limits connect(2), which then fails with EINPROGRESS.
            sockopt::set_socket_timeout(&socket, Timeout::Send, Some(CONNECT_TIMEOUT))?;
            // The request then carries the last ACK of the handshake.
            sockopt::set_tcp_quickack(&socket, false)?;
            rustix::net::connect(&socket, &address).map(|()| socket)
        };
        match connect() {
            Ok(socket) => Connection::new(socket.into(), address.port()),
            Err(Errno::INPROGRESS) => Err(Error::Io(ErrorKind::TimedOut.into())),
            Err(errno) => Err(io::Error::from(errno).into()),
        }
    }

    /// Wraps an established connection to or from this port of a server.
    pub(crate) fn new(stream: TcpStream, port: u16) -> Result<Connection, Error> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(Connection {
            stream,
            deadline: Instant::now(),
            read_timeout: IO_TIMEOUT,
            last_keepalive: Instant::now(),
            uses_lines: port == compat::LINE_PORT,
        })
    }

    fn encode(&self, kind: Kind, message: &impl Serialize) -> Result<Vec<u8>, Error> {
        let bytes = if self.uses_lines {
            compat::encode_line(message)?
        } else {
            frame::encode(kind, message)?
        };
        Ok(bytes)
    }

    fn send_as(&mut self, kind: Kind, message: &impl Serialize) -> Result<(), Error> {
        let bytes = self.encode(kind, message)?;
        Ok(self.stream.write_all(&bytes)?)
    }

    fn has_envelope(&self, rule: Rule) -> bool {
        !self.uses_lines && rule != compat::BARE_RULE
    }

    /// Sends a request or a response.
    pub(crate) fn send_first(
        &mut self,
        rule: Rule,
        key: &'static str,
        body: &impl Serialize,
    ) -> Result<(), Error> {
        if self.has_envelope(rule) {
            return self.send_as(Kind::Control, &envelope::wrap(key, body));
        }
        self.send(body)
    }

    /// Sends a message of a stream.
    pub fn send(&mut self, message: &impl Serialize) -> Result<(), Error> {
        self.send_as(Kind::Stream, message)
    }

    /// Sends an error in place of a message or of data.
    pub fn reject(&mut self, rejection: &Rejection) -> Result<(), Error> {
        if self.uses_lines {
            let refused = rejection.message.clone();
            return self.send(&compat::RefusedLine { refused });
        }
        self.send_as(Kind::Error, rejection)
    }

    /// Returns the socket.
    pub fn socket(&self) -> &TcpStream {
        &self.stream
    }

    /// Keeps the peer waiting. Call it often: it sends one frame per [`KEEPALIVE_INTERVAL`].
    pub fn keep_alive(&mut self) -> Result<(), Error> {
        if self.uses_lines || self.last_keepalive.elapsed() < KEEPALIVE_INTERVAL {
            return Ok(());
        }
        self.last_keepalive = Instant::now();
        let header = Header::new(Kind::Keepalive, 0)?;
        Ok(self.stream.write_all(&header.encode())?)
    }

    /// Sends `length` bytes of `data` as a data frame.
    pub fn send_data(&mut self, length: u64, data: impl Read) -> Result<(), Error> {
        self.send_data_after(Vec::new(), length, data)
    }

    /// Sends a message of a stream and then a data frame, in as few packets as possible.
    pub fn send_with_data(&mut self, message: &impl Serialize, data: &[u8]) -> Result<(), Error> {
        let prefix = self.encode(Kind::Stream, message)?;
        self.send_data_after(prefix, data.len() as u64, data)
    }

    fn send_data_after(
        &mut self,
        mut prefix: Vec<u8>,
        length: u64,
        data: impl Read,
    ) -> Result<(), Error> {
        let header = Header::new(Kind::Data, length)?.encode();
        if !self.uses_lines {
            prefix.extend(header);
        }
        let mut frame = prefix.as_slice().chain(data.take(length));
        let mut writer = io::BufWriter::with_capacity(64 << 10, &self.stream);
        if io::copy(&mut frame, &mut writer)? != length + prefix.len() as u64 {
            return Err(Error::Io(ErrorKind::UnexpectedEof.into()));
        }
        Ok(writer.flush()?)
    }

    fn set_timeout(&mut self, timeout: Duration) {
        self.deadline = Instant::now() + timeout;
        self.read_timeout = timeout;
    }

    /// Receives the next header, which may be that of a keepalive frame.
    fn receive_any_header(&mut self, timeout: Duration) -> Result<Header, Error> {
        self.set_timeout(timeout);
        let mut bytes = [0; HEADER_BYTES];
        self.read_exact(&mut bytes)?;
        let header = Header::decode(bytes)?;
        let transfer = Duration::from_secs(u64::from(header.length) / MIN_BYTES_PER_SECOND);
        self.deadline = Instant::now() + timeout + transfer;
        Ok(header)
    }

    /// Receives the next header that is not a keepalive. Without a timeout, the wait lasts for as
    /// long as keepalives arrive.
    fn receive_header(&mut self, kind: Kind, timeout: Option<Duration>) -> Result<Header, Error> {
        let start = Instant::now();
        loop {
            let timeout = timeout.map_or(IO_TIMEOUT, |timeout| frame_timeout(timeout, start));
            let header = self.receive_any_header(timeout)?;
            if header.kind != Kind::Keepalive {
                return header.require(kind);
            }
        }
    }

    /// Receives and decodes the payload that follows `header`.
    fn receive_payload<T: DeserializeOwned>(&mut self, header: Header) -> Result<T, Error> {
        // The buffer grows with the data, so a header alone allocates nothing.
        let mut payload = Vec::new();
        self.take(header.length.into()).read_to_end(&mut payload)?;
        frame::decode(header, &payload)
    }

    fn receive_as<T: DeserializeOwned>(
        &mut self,
        kind: Kind,
        timeout: Option<Duration>,
    ) -> Result<T, Error> {
        if self.uses_lines {
            self.set_timeout(timeout.unwrap_or(IO_TIMEOUT));
            return compat::read_line(self);
        }
        let header = self.receive_header(kind, timeout)?;
        self.receive_payload(header)
    }

    /// Receives a request. A larger one than `max_bytes` is rejected before it is read.
    pub(crate) fn receive_request(&mut self, max_bytes: usize) -> Result<Envelope, Error> {
        let (rule, body) = if self.uses_lines {
            (compat::LINE_RULE, self.receive_within(REQUEST_TIMEOUT)?)
        } else {
            let header = self.receive_any_header(REQUEST_TIMEOUT)?;
            match header.kind {
                _ if header.length as usize > max_bytes => {
                    return Err(Error::Invalid("the request is too large".into()));
                }
                Kind::Control => {
                    let request: Envelope = self.receive_payload(header)?;
                    if request.name == compat::LINE_RULE.name {
                        return Err(Error::Invalid("this request has a port of its own".into()));
                    }
                    return Ok(request);
                }
                Kind::Stream => (compat::BARE_RULE, self.receive_payload(header)?),
                _ => return Err(Error::Invalid("unexpected first frame".into())),
            }
        };
        let name = rule.name.into();
        Ok(Envelope { name, body })
    }

    pub(crate) fn receive_response<T: DeserializeOwned>(&mut self, rule: Rule) -> Result<T, Error> {
        if !self.has_envelope(rule) {
            return self.receive_within(rule.timeout);
        }
        let response: Envelope = self.receive_as(Kind::Control, Some(rule.timeout))?;
        response.decode()
    }

    /// Receives a message of a stream.
    pub fn receive<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        self.receive_as(Kind::Stream, None)
    }

    /// Like [`Connection::receive`], with a timeout that keepalives do not extend.
    pub fn receive_within<T: DeserializeOwned>(&mut self, timeout: Duration) -> Result<T, Error> {
        self.receive_as(Kind::Stream, Some(timeout))
    }

    /// Receives the start of a data frame. The caller must read the returned payload to its end.
    pub fn receive_data(&mut self) -> Result<Take<&mut Connection>, Error> {
        if self.uses_lines {
            self.set_timeout(IO_TIMEOUT);
            return Ok(self.take(compat::LINE_DATA_BYTES));
        }
        let header = self.receive_header(Kind::Data, None)?;
        if header.kind == Kind::Error {
            self.receive_payload::<()>(header)?;
        }
        Ok(self.take(header.length.into()))
    }
}

impl Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        let timeout = remaining.min(self.read_timeout);
        self.stream.set_read_timeout(Some(timeout))?;
        self.stream.read(buffer)
    }
}
