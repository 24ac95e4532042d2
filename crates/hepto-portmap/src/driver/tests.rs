//! The thread in front of a router of ours, which has an address of the loopback's own and does what a test asks of it.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Mutex;

use super::*;
use crate::core::State;

const OWN: &str = "127.0.0.1";
const PORT: u16 = 51820;

/// What a router does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Pcp,
    NatPmp,
    Upnp,
    /// UPnP that has leases without end alone.
    Permanent,
    /// UPnP that lets nobody open anything.
    Strict,
    /// The same, and it reports a lease with an end as an invalid argument.
    InvalidArgument,
    /// Its only service is WANPPPConnection:2, in a description that is not well-formed.
    Ppp2,
    /// Its only service is the DSL Forum's.
    Legacy,
    /// Its first service is disconnected, and accepts mappings all the same.
    TwoConnections,
    /// It reports a missing entry by empty values, and a renewal as a conflict.
    Sloppy,
    /// It responds to a search after 6 s.
    SlowDiscovery,
    /// It takes 4 s to add a mapping.
    SlowMapping,
    /// Noise, at all its ports.
    Noise,
}

/// Its list: ports outside, and who has them.
type List = Arc<Mutex<BTreeMap<u16, (String, u16)>>>;

struct Router {
    address: IpAddr,
    list: List,
}

impl Router {
    fn start(number: u8, kind: Kind) -> Router {
        let address: IpAddr = [127, 51, 0, number].into();
        let list = List::default();
        let router = Router {
            address,
            list: list.clone(),
        };
        let udp = |port| UdpSocket::bind((address, port)).expect("a port of the loopback's");
        let (mapping, search) = (udp(5351), udp(1900));
        let pages = TcpListener::bind((address, 0)).expect("a port");
        let at = pages.local_addr().unwrap();
        let own = list.clone();
        thread::spawn(move || {
            serve(&mapping, |question| match kind {
                Kind::Pcp => pcp(question, &own),
                Kind::NatPmp => nat_pmp(question, &own),
                Kind::SlowMapping => Some(vec![0, question[1] | 0x80, 0, 1, 0, 0, 0, 1]),
                Kind::Noise => Some(vec![question.len() as u8; 700]),
                _ => None,
            });
        });
        if !matches!(kind, Kind::Pcp | Kind::NatPmp) {
            thread::spawn(move || {
                let delay = std::sync::Once::new();
                serve(&search, |_| {
                    if kind == Kind::SlowDiscovery {
                        delay.call_once(|| thread::sleep(Duration::from_secs(6)));
                    }
                    Some(
                        format!(
                            "HTTP/1.1 200 OK\r\nLOCATION: http://192.0.2.1:{}/d\r\n\r\n",
                            at.port()
                        )
                        .into(),
                    )
                });
            });
            thread::spawn(move || {
                for stream in pages.incoming() {
                    page(stream.unwrap(), kind, &list);
                }
            });
        }
        router
    }

    fn list(&self) -> Vec<(u16, u16)> {
        let list = self.list.lock().unwrap();
        let own = list.iter().filter(|(_, (client, _))| client == OWN);
        own.map(|(external, (_, port))| (*external, *port))
            .collect()
    }
}

fn serve(socket: &UdpSocket, answer: impl Fn(&[u8]) -> Option<Vec<u8>>) {
    let mut bytes = [0; 1500];
    while let Ok((length, from)) = socket.recv_from(&mut bytes) {
        if let Some(answer) = answer(&bytes[..length]) {
            let _ = socket.send_to(&answer, from);
        }
    }
}

fn pcp(question: &[u8], list: &List) -> Option<Vec<u8>> {
    let mut answer = question.to_vec();
    answer[1] |= 0x80;
    let port = u16::from_be_bytes([question[40], question[41]]);
    let mut list = list.lock().unwrap();
    match question[4..8] {
        [0, 0, 0, 0] => drop(list.remove(&4711)),
        _ => drop(list.insert(4711, (OWN.into(), port))),
    }
    answer[42..44].copy_from_slice(&4711_u16.to_be_bytes());
    answer[44..60].copy_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 203, 0, 113, 5]);
    Some(answer)
}

fn nat_pmp(question: &[u8], list: &List) -> Option<Vec<u8>> {
    match question {
        [0, 0] => Some(vec![0, 128, 0, 0, 0, 0, 0, 1, 203, 0, 113, 5]),
        [0, 1, 0, 0, port @ .., _, _, _, _, _, _] => {
            let inner = u16::from_be_bytes([port[0], port[1]]);
            let mut list = list.lock().unwrap();
            match question[8..12] {
                [0, 0, 0, 0] => drop(list.remove(&inner)),
                _ => drop(list.insert(inner, (OWN.into(), inner))),
            }
            let head = [0, 129, 0, 0, 0, 0, 0, 1, port[0], port[1]];
            Some([&head[..], &port[..2], &question[8..12]].concat())
        }
        // To PCP, as RFC 6887 §9 has it.
        _ => Some(vec![0, question[1] | 0x80, 0, 1, 0, 0, 0, 1]),
    }
}

fn page(mut stream: TcpStream, kind: Kind, list: &List) {
    let mut bytes = vec![0; 8192];
    let length = stream.read(&mut bytes).unwrap_or_default();
    let question = String::from_utf8_lossy(&bytes[..length]).into_owned();
    let value = |name: &str| {
        let rest = question
            .split(&format!("<{name}>"))
            .nth(1)
            .unwrap_or_default();
        rest.split('<').next().unwrap_or_default().to_owned()
    };
    let external = value("NewExternalPort").parse().unwrap_or_default();
    let mut list = list.lock().unwrap();
    let service = |urn: &str, path: &str| {
        format!(
            "<service><serviceType>urn:{urn}</serviceType><controlURL>{path}</controlURL></service>"
        )
    };
    let known = list.get(&external).cloned();
    let done = |text: &str| (200, format!("<r>{text}</r>"));
    let failed = |code: u16| (500, format!("<e><errorCode>{code}</errorCode></e>"));
    let action = question.split(['#', '"', ' ']).find(|word| {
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
        _ if kind == Kind::Noise => (200, "<".repeat(200_000)),
        _ if question.starts_with("POST /unused") => {
            done("<NewConnectionStatus>Disconnected</NewConnectionStatus>")
        }
        "/d" if kind == Kind::Ppp2 => done(&format!(
            "<x:name>A & B</x:name>{}",
            service("schemas-upnp-org:service:WANPPPConnection:2", "/c")
        )),
        "/d" if kind == Kind::Legacy => {
            done(&service("dslforum-org:service:WANPPPConnection:1", "c"))
        }
        "/d" if kind == Kind::TwoConnections => done(
            &(service("schemas-upnp-org:service:WANIPConnection:1", "/unused")
                + &service("schemas-upnp-org:service:WANPPPConnection:1", "/c")),
        ),
        "/d" => done(
            "<service><serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType><controlURL>/c</controlURL></service>",
        ),
        "GetExternalIPAddress" => done("<NewExternalIPAddress>203.0.113.5</NewExternalIPAddress>"),
        "GetSpecificPortMappingEntry" => match known {
            Some((client, port)) => done(&format!(
                "<NewInternalClient>{client}</NewInternalClient><NewInternalPort>{port}</NewInternalPort>"
            )),
            None if kind == Kind::Sloppy => done("<NewInternalClient></NewInternalClient>"),
            None => failed(714),
        },
        "AddPortMapping" if kind == Kind::Sloppy && known.is_some() => failed(718),
        "AddPortMapping" if kind == Kind::InvalidArgument && value("NewLeaseDuration") != "0" => {
            failed(402)
        }
        "AddPortMapping" if kind == Kind::Strict => failed(606),
        "AddPortMapping" if kind == Kind::Permanent && value("NewLeaseDuration") != "0" => {
            failed(725)
        }
        "AddPortMapping" => {
            let port = value("NewInternalPort").parse().unwrap();
            list.insert(external, (value("NewInternalClient"), port));
            done("")
        }
        "DeletePortMapping" => match list.remove(&external) {
            Some(_) => done(""),
            None => failed(714),
        },
        _ => (404, String::new()),
    };
    drop(list);
    if kind == Kind::SlowMapping && action == Some("AddPortMapping") {
        thread::sleep(Duration::from_secs(4));
    }
    let _ = write!(
        stream,
        "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
}

/// A folder of the test's own.
struct Home(PathBuf);

impl Home {
    fn new(number: u8) -> Home {
        let folder =
            std::env::temp_dir().join(format!("hepto-port-{}-{number}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        Home(folder)
    }

    fn file(&self) -> PathBuf {
        self.0.join("open-ports")
    }

    fn settings(&self, wanted: bool) -> Settings {
        Settings {
            port: PORT,
            wanted,
            name: "hepto-node test.node".into(),
            nonce: *b"twelve bytes",
            file: Some(self.file()),
        }
    }

    fn mapper(&self, wanted: bool, router: &Router) -> PortMapper {
        let mapper = PortMapper::start(self.settings(wanted), Box::new(|| Ok(())));
        let mut mapper = mapper.unwrap().expect("there is something to do");
        mapper.set_place(Place {
            own: vec![OWN.parse().unwrap()],
            routers: vec![router.address],
            link: 0,
        });
        mapper
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn block<T>(future: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().build().unwrap().block_on(future)
}

/// What the router said in the end.
fn settled(mapper: &mut PortMapper) -> State {
    let patience = Duration::from_secs(30);
    block(async { tokio::time::timeout(patience, mapper.rested()).await })
        .expect("it comes to an end");
    let [outcome] = &mapper.outcomes()[..] else {
        panic!("one address");
    };
    outcome.state.clone()
}

fn open(protocol: Protocol, port: u16) -> State {
    let external = SocketAddr::from(([203, 0, 113, 5], port));
    State::Open { protocol, external }
}

#[test]
fn each_protocol_opens_the_port_and_gives_it_back() {
    let routers = [
        (1, Kind::Pcp, Protocol::Pcp, 4711),
        (2, Kind::NatPmp, Protocol::NatPmp, PORT),
        (3, Kind::Upnp, Protocol::Upnp, PORT),
        (4, Kind::Permanent, Protocol::Upnp, PORT),
        (10, Kind::InvalidArgument, Protocol::Upnp, PORT),
        (11, Kind::Ppp2, Protocol::Upnp, PORT),
        (12, Kind::Legacy, Protocol::Upnp, PORT),
        (13, Kind::TwoConnections, Protocol::Upnp, PORT),
        (14, Kind::Sloppy, Protocol::Upnp, PORT),
        (15, Kind::SlowMapping, Protocol::Upnp, PORT),
    ];
    let check = |(number, kind, protocol, port): (u8, Kind, Protocol, u16)| {
        let (home, router) = (Home::new(number), Router::start(number, kind));
        let mut mapper = home.mapper(true, &router);
        assert_eq!(settled(&mut mapper), open(protocol, port), "{kind:?}");
        assert_eq!(router.list(), [(port, PORT)]);
        block(mapper.stop());
        assert_eq!(router.list(), [], "{kind:?}");
        assert!(!home.file().exists());
    };
    thread::scope(|scope| {
        for router in routers {
            scope.spawn(move || check(router));
        }
    });
}

#[test]
fn another_machines_port_stays_its_own() {
    let (home, router) = (Home::new(5), Router::start(5, Kind::Upnp));
    let other = ("192.168.1.9".to_owned(), PORT);
    router.list.lock().unwrap().insert(PORT, other.clone());
    let mut mapper = home.mapper(true, &router);
    assert_eq!(settled(&mut mapper), open(Protocol::Upnp, PORT + 1));
    assert_eq!(router.list.lock().unwrap()[&PORT], other);
    block(mapper.stop());
    assert_eq!(router.list.lock().unwrap().len(), 1);
}

#[test]
fn a_router_that_refuses_or_makes_noise_is_told_of_and_holds_nobody_up() {
    let (home, router) = (Home::new(6), Router::start(6, Kind::Strict));
    let mut mapper = home.mapper(true, &router);
    let refused = State::Refused {
        protocol: Protocol::Upnp,
        why: "it does not allow that".into(),
    };
    assert_eq!(settled(&mut mapper), refused);
    block(mapper.stop());
    let (home, router) = (Home::new(7), Router::start(7, Kind::Noise));
    let mut mapper = home.mapper(true, &router);
    assert_eq!(settled(&mut mapper), State::Silent);
    mapper.ask_again();
    thread::sleep(Duration::from_millis(100));
    let start = Instant::now();
    block(mapper.stop());
    assert!(start.elapsed() <= STOP + Duration::from_millis(500));
}

#[test]
fn the_next_program_finds_what_this_one_left_open() {
    let (home, router) = (Home::new(8), Router::start(8, Kind::Upnp));
    let mut mapper = home.mapper(true, &router);
    settled(&mut mapper);
    let text = fs::read(home.file()).expect("it was noted");
    drop(mapper);
    assert_eq!(router.list().len(), 1, "a reload leaves it open");
    // Whatever lies there, the node starts.
    fs::write(home.file(), "{").unwrap();
    assert!(
        PortMapper::start(home.settings(false), Box::new(|| Ok(())))
            .unwrap()
            .is_none()
    );
    fs::write(home.file(), text).unwrap();
    let _mapper = home.mapper(false, &router);
    let end = Instant::now() + Duration::from_secs(30);
    while home.file().exists() || !router.list().is_empty() {
        assert!(Instant::now() < end, "it is closed");
        thread::sleep(Duration::from_millis(20));
    }
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    // Less than the backoff after a failed round.
    let deadline = Instant::now() + Duration::from_secs(28);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn late_discovery_response_opens_the_port() {
    let (home, router) = (Home::new(16), Router::start(16, Kind::SlowDiscovery));
    let mapper = home.mapper(true, &router);
    wait_until("the port is open", || {
        let outcomes = mapper.outcomes();
        outcomes
            .first()
            .is_some_and(|it| it.state == open(Protocol::Upnp, PORT))
    });
}

#[test]
fn stop_during_a_slow_request_deletes_the_mapping() {
    let (home, router) = (Home::new(17), Router::start(17, Kind::SlowMapping));
    let mapper = home.mapper(true, &router);
    wait_until("the request has arrived", || !router.list().is_empty());
    block(mapper.stop());
    assert_eq!(router.list(), []);
}

#[test]
fn conflict_with_the_own_entry_keeps_the_external_port() {
    let (home, router) = (Home::new(18), Router::start(18, Kind::Sloppy));
    router.list.lock().unwrap().insert(PORT, (OWN.into(), PORT));
    let mut mapper = home.mapper(true, &router);
    assert_eq!(settled(&mut mapper), open(Protocol::Upnp, PORT));
    assert_eq!(router.list(), [(PORT, PORT)]);
}
