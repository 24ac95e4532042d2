//! Tests of the thread against mock routers, each on its own loopback address.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

mod port_range;
mod web;

use super::*;
use crate::mapping::State;
use crate::udp::Attempts;

const OWN: &str = "127.0.0.1";
const PORT: u16 = 51820;
/// The mock PCP server adds this to a TCP port.
const PCP_TCP_OFFSET: u16 = 8000;

/// The protocol and quirks of a mock router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Behavior {
    Pcp,
    NatPmp,
    Upnp,
    /// UPnP that supports only permanent leases.
    Permanent,
    /// UPnP that denies all mappings.
    Strict,
    /// Like `Permanent`, but reports a finite lease as an invalid argument.
    InvalidArgument,
    /// Its only service is WANPPPConnection:2, in a description that is not well-formed.
    Ppp2,
    /// Its only service is the DSL Forum's.
    DslForum,
    /// Its first service is disconnected but still accepts mappings.
    TwoConnections,
    /// It reports a missing entry with empty values, and a renewal as a conflict.
    Sloppy,
    /// It responds to a search after 6 s.
    SlowDiscovery,
    /// It takes 4 s to add a mapping.
    SlowMapping,
    /// Its TCP entries were made by hand, and it refuses to add others.
    ManualRules,
    /// It has this quarter of the ports, and refuses the others with this error code.
    PortRange {
        quarter: u16,
        error: u16,
    },
    /// Responds with garbage on all ports.
    Garbage,
}

/// The mapping table: external port to internal client and port.
type Table = Arc<Mutex<BTreeMap<u16, (String, u16)>>>;

/// A mock router, and the run directory of the node behind it.
struct Router {
    address: IpAddr,
    table: Table,
    /// The number of PCP and NAT-PMP requests received.
    requests: Arc<AtomicUsize>,
    directory: tempfile::TempDir,
}

impl Router {
    fn start(number: u8, behavior: Behavior) -> Router {
        let address: IpAddr = [127, 51, 0, number].into();
        let table = Table::default();
        let router = Router {
            address,
            table: table.clone(),
            requests: Arc::default(),
            directory: tempfile::tempdir().unwrap(),
        };
        let udp = |port| UdpSocket::bind((address, port)).expect("a free loopback port");
        let mapping = udp(5351);
        let search = udp(1900);
        let http = TcpListener::bind((address, 0)).expect("a port");
        let at = http.local_addr().unwrap();
        let own = table.clone();
        let requests = router.requests.clone();
        thread::spawn(move || {
            serve(&mapping, |request| {
                requests.fetch_add(1, Ordering::Relaxed);
                match behavior {
                    Behavior::Pcp => pcp(request, &own),
                    Behavior::NatPmp => nat_pmp(request, &own),
                    Behavior::SlowMapping => Some(vec![0, request[1] | 0x80, 0, 1, 0, 0, 0, 1]),
                    Behavior::Garbage => Some(vec![request.len() as u8; 700]),
                    _ => None,
                }
            });
        });
        if !matches!(behavior, Behavior::Pcp | Behavior::NatPmp) {
            thread::spawn(move || {
                let delay = std::sync::Once::new();
                serve(&search, |_| {
                    if behavior == Behavior::SlowDiscovery {
                        delay.call_once(|| thread::sleep(Duration::from_secs(6)));
                    }
                    Some(
                        format!(
                            "HTTP/1.1 200 OK\r\nServer: Mock/1\r\nLOCATION: http://192.0.2.1:{}/d\r\n\r\n",
                            at.port()
                        )
                        .into(),
                    )
                });
            });
            thread::spawn(move || {
                for stream in http.incoming() {
                    serve_http(stream.unwrap(), behavior, &table);
                }
            });
        }
        router
    }

    fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    fn table(&self) -> Vec<(u16, u16)> {
        let table = self.table.lock().unwrap();
        let own = table.iter().filter(|(_, (client, _))| client == OWN);
        own.map(|(external, (_, port))| (*external, *port))
            .collect()
    }
}

fn serve(socket: &UdpSocket, response: impl Fn(&[u8]) -> Option<Vec<u8>>) {
    let mut bytes = [0; 1500];
    while let Ok((length, from)) = socket.recv_from(&mut bytes) {
        if let Some(response) = response(&bytes[..length]) {
            let _ = socket.send_to(&response, from);
        }
    }
}

fn pcp(request: &[u8], table: &Table) -> Option<Vec<u8>> {
    let mut response = request.to_vec();
    response[1] |= 0x80;
    let port = u16::from_be_bytes([request[40], request[41]]);
    if request.len() > 60 {
        // Unsupported option.
        response[3] = 5;
        return Some(response);
    }
    let external: u16 = if request[36] == 6 {
        port + PCP_TCP_OFFSET
    } else {
        4711
    };
    let mut table = table.lock().unwrap();
    match request[4..8] {
        [0, 0, 0, 0] => drop(table.remove(&external)),
        _ => drop(table.insert(external, (OWN.into(), port))),
    }
    response[42..44].copy_from_slice(&external.to_be_bytes());
    response[44..60].copy_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 203, 0, 113, 5]);
    Some(response)
}

fn nat_pmp(request: &[u8], table: &Table) -> Option<Vec<u8>> {
    match request {
        [0, 0] => Some(vec![0, 128, 0, 0, 0, 0, 0, 1, 203, 0, 113, 5]),
        [0, opcode @ (1 | 2), 0, 0, port @ .., _, _, _, _, _, _] => {
            let internal = u16::from_be_bytes([port[0], port[1]]);
            assert_eq!(*opcode == 2, internal != PORT, "only the mesh uses UDP");
            let mut table = table.lock().unwrap();
            match request[8..12] {
                [0, 0, 0, 0] => drop(table.remove(&internal)),
                _ => drop(table.insert(internal, (OWN.into(), internal))),
            }
            let head = [0, 128 + opcode, 0, 0, 0, 0, 0, 1, port[0], port[1]];
            Some([&head[..], &port[..2], &request[8..12]].concat())
        }
        // The response to a PCP request, per RFC 6887 §9.
        _ => Some(vec![0, request[1] | 0x80, 0, 1, 0, 0, 0, 1]),
    }
}

fn serve_http(mut stream: TcpStream, behavior: Behavior, table: &Table) {
    let mut bytes = vec![0; 8192];
    let length = stream.read(&mut bytes).unwrap_or_default();
    let request = String::from_utf8_lossy(&bytes[..length]).into_owned();
    let value = |name: &str| {
        let rest = request
            .split(&format!("<{name}>"))
            .nth(1)
            .unwrap_or_default();
        rest.split('<').next().unwrap_or_default().to_owned()
    };
    let external = value("NewExternalPort").parse().unwrap_or_default();
    let mut table = table.lock().unwrap();
    let service = |urn: &str, path: &str| {
        format!(
            "<service><serviceType>urn:{urn}</serviceType><controlURL>{path}</controlURL></service>"
        )
    };
    let known = table.get(&external).cloned();
    let ok = |text: &str| (200, format!("<r>{text}</r>"));
    let failed = |code: u16| (500, format!("<e><errorCode>{code}</errorCode></e>"));
    let action = request.split(['#', '"', ' ']).find(|word| {
        [
            "/d",
            "GetExternalIPAddress",
            "GetSpecificPortMappingEntry",
            "AddPortMapping",
            "DeletePortMapping",
        ]
        .contains(word)
    });
    let (status, body) = match action.unwrap_or_default() {
        _ if behavior == Behavior::Garbage => (200, "<".repeat(200_000)),
        _ if request.starts_with("POST /unused") => {
            ok("<NewConnectionStatus>Disconnected</NewConnectionStatus>")
        }
        "/d" if behavior == Behavior::Ppp2 => ok(&format!(
            "<x:name>A & B</x:name>{}",
            service("schemas-upnp-org:service:WANPPPConnection:2", "/c")
        )),
        "/d" if behavior == Behavior::DslForum => {
            ok(&service("dslforum-org:service:WANPPPConnection:1", "c"))
        }
        "/d" if behavior == Behavior::TwoConnections => {
            ok(
                &(service("schemas-upnp-org:service:WANIPConnection:1", "/unused")
                    + &service("schemas-upnp-org:service:WANPPPConnection:1", "/c")),
            )
        }
        "/d" => ok(
            "<service><serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType><controlURL>/c</controlURL></service>",
        ),
        "GetExternalIPAddress" => ok("<NewExternalIPAddress>203.0.113.5</NewExternalIPAddress>"),
        _ if external != 0 && (value("NewProtocol") == "TCP") != (external < 1024) => failed(402),
        "GetSpecificPortMappingEntry" if behavior == Behavior::ManualRules && external < 1024 => {
            ok(&format!(
                "<NewInternalClient>{OWN}</NewInternalClient><NewInternalPort>{external}</NewInternalPort>\
                 <NewPortMappingDescription>web</NewPortMappingDescription><NewLeaseDuration>0</NewLeaseDuration>"
            ))
        }
        "AddPortMapping" if behavior == Behavior::ManualRules && external < 1024 => failed(606),
        "GetSpecificPortMappingEntry" => match known {
            Some((client, port)) => ok(&format!(
                "<NewInternalClient>{client}</NewInternalClient><NewInternalPort>{port}</NewInternalPort>"
            )),
            None if behavior == Behavior::Sloppy => ok("<NewInternalClient></NewInternalClient>"),
            None => failed(714),
        },
        "AddPortMapping" if behavior == Behavior::Sloppy && known.is_some() => failed(718),
        "AddPortMapping"
            if behavior == Behavior::InvalidArgument && value("NewLeaseDuration") != "0" =>
        {
            failed(402)
        }
        "AddPortMapping"
            if let Behavior::PortRange { quarter, error } = behavior
                && external / 16384 != quarter =>
        {
            failed(error)
        }
        "AddPortMapping" if behavior == Behavior::Strict => failed(606),
        "AddPortMapping" if behavior == Behavior::Permanent && value("NewLeaseDuration") != "0" => {
            failed(725)
        }
        "AddPortMapping" => {
            let port = value("NewInternalPort").parse().unwrap();
            table.insert(external, (value("NewInternalClient"), port));
            ok("")
        }
        "DeletePortMapping" => match table.remove(&external) {
            Some(_) => ok(""),
            None => failed(714),
        },
        _ => (404, String::new()),
    };
    drop(table);
    if behavior == Behavior::SlowMapping && action == Some("AddPortMapping") {
        thread::sleep(Duration::from_secs(4));
    }
    let _ = write!(
        stream,
        "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
}

impl Router {
    fn file(&self) -> PathBuf {
        self.directory.path().join("open-ports")
    }

    fn settings(&self, enabled: bool) -> Settings {
        Settings {
            port: PORT,
            enabled,
            web: false,
            name: "hepto-node test.node".into(),
            nonce: *b"twelve bytes",
            file: Some(self.file()),
        }
    }

    fn mapper(&self, enabled: bool) -> PortMapper {
        self.mapper_with(self.settings(enabled))
    }

    fn mapper_with(&self, settings: Settings) -> PortMapper {
        let mapper = PortMapper::start(settings, Box::new(|| Ok(())));
        let mut mapper = mapper.unwrap().expect("there is something to do");
        mapper.set_uplink(Uplink {
            own: vec![OWN.parse().unwrap()],
            routers: vec![self.address],
            link: 0,
            is_web_blocked: false,
        });
        mapper
    }
}

fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(180);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {description}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Stops the mapper, and waits until its thread has exited.
fn stop(mapper: PortMapper) {
    let status = mapper.status.clone();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().build().unwrap();
    runtime.block_on(mapper.stop());
    wait_until("the thread exits", || status.has_changed().is_err());
}

/// Waits until the mapper is idle with these states: the mesh port's, then the web ports'. A round
/// that a busy machine lets time out is repeated after the backoff.
fn expect_states(mapper: &PortMapper, expected: &[State]) {
    wait_until(&format!("{expected:?}"), || {
        let status = mapper.status.borrow();
        let web = status.web_outcomes.iter().map(|web| &web.outcome);
        let outcomes = status.outcomes.iter().chain(web);
        status.idle && outcomes.map(|outcome| &outcome.state).eq(expected)
    });
}

fn mapped(protocol: Protocol, port: u16) -> State {
    let external = SocketAddr::from(([203, 0, 113, 5], port));
    State::Mapped { protocol, external }
}

#[test]
fn each_protocol_creates_and_deletes_mapping() {
    let routers = [
        (1, Behavior::Pcp, Protocol::Pcp, 4711),
        (2, Behavior::NatPmp, Protocol::NatPmp, PORT),
        (3, Behavior::Upnp, Protocol::Upnp, PORT),
        (4, Behavior::Permanent, Protocol::Upnp, PORT),
        (10, Behavior::InvalidArgument, Protocol::Upnp, PORT),
        (11, Behavior::Ppp2, Protocol::Upnp, PORT),
        (12, Behavior::DslForum, Protocol::Upnp, PORT),
        (13, Behavior::TwoConnections, Protocol::Upnp, PORT),
        (14, Behavior::Sloppy, Protocol::Upnp, PORT),
        (15, Behavior::SlowMapping, Protocol::Upnp, PORT),
    ];
    let check = |(number, behavior, protocol, port): (u8, Behavior, Protocol, u16)| {
        let router = Router::start(number, behavior);
        let mapper = router.mapper(true);
        expect_states(&mapper, &[mapped(protocol, port)]);
        assert_eq!(router.table(), [(port, PORT)]);
        stop(mapper);
        wait_until(&format!("{behavior:?}"), || router.table().is_empty());
        assert!(!router.file().exists());
    };
    thread::scope(|scope| {
        for router in routers {
            scope.spawn(move || check(router));
        }
    });
}

#[test]
fn another_machines_mapping_is_not_replaced() {
    let router = Router::start(5, Behavior::Upnp);
    let other = ("192.168.1.9".to_owned(), PORT);
    router.table.lock().unwrap().insert(PORT, other.clone());
    let mapper = router.mapper(true);
    expect_states(&mapper, &[mapped(Protocol::Upnp, PORT + 1)]);
    assert_eq!(router.table.lock().unwrap()[&PORT], other);
    stop(mapper);
    assert_eq!(router.table.lock().unwrap().len(), 1);
}

#[test]
fn refusal_and_garbage_are_reported_without_blocking_stop() {
    let router = Router::start(6, Behavior::Strict);
    let mapper = router.mapper(true);
    let refused = State::Refused {
        protocol: Protocol::Upnp,
        reason: "it does not allow that".into(),
    };
    expect_states(&mapper, &[refused]);
    stop(mapper);
    let router = Router::start(7, Behavior::Garbage);
    let mapper = router.mapper(true);
    expect_states(&mapper, &[State::Unsupported]);
    let requests = router.requests();
    mapper.retry_now();
    wait_until("the next round starts", || router.requests() > requests);
    stop(mapper);
}

#[test]
fn next_process_deletes_inherited_mapping() {
    let router = Router::start(8, Behavior::Upnp);
    let mapper = router.mapper(true);
    expect_states(&mapper, &[mapped(Protocol::Upnp, PORT)]);
    let text = fs::read(router.file()).expect("the mappings were saved");
    drop(mapper);
    assert_eq!(router.table().len(), 1, "a reload leaves it open");
    // A corrupt file does not prevent the start.
    fs::write(router.file(), "{").unwrap();
    assert!(
        PortMapper::start(router.settings(false), Box::new(|| Ok(())))
            .unwrap()
            .is_none()
    );
    fs::write(router.file(), text).unwrap();
    let _mapper = router.mapper(false);
    wait_until("the mapping is deleted", || {
        !router.file().exists() && router.table().is_empty()
    });
}

#[test]
fn search_returns_the_routers_product() {
    let route = crate::Route {
        own: OWN.parse().unwrap(),
        router: Router::start(59, Behavior::Upnp).address,
        link: 0,
    };
    assert_eq!(crate::router_product(&route).as_deref(), Some("Mock/1"));
}

#[test]
fn late_discovery_response_opens_the_port() {
    let router = Router::start(16, Behavior::SlowDiscovery);
    let mapper = router.mapper(true);
    expect_states(&mapper, &[mapped(Protocol::Upnp, PORT)]);
    // Two rounds of PCP and NAT-PMP. A round after a backoff would have sent `Attempts::Many`.
    assert!(router.requests() <= 4 * Attempts::Few as usize);
}

#[test]
fn stop_during_a_slow_request_deletes_the_mapping() {
    let router = Router::start(17, Behavior::SlowMapping);
    let mapper = router.mapper(true);
    wait_until("the request has arrived", || !router.table().is_empty());
    stop(mapper);
    assert_eq!(router.table(), []);
}

#[test]
fn conflict_with_own_entry_keeps_external_port() {
    let router = Router::start(18, Behavior::Sloppy);
    router
        .table
        .lock()
        .unwrap()
        .insert(PORT, (OWN.into(), PORT));
    let mapper = router.mapper(true);
    expect_states(&mapper, &[mapped(Protocol::Upnp, PORT)]);
    assert_eq!(router.table(), [(PORT, PORT)]);
}
