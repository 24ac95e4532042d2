//! `hepto-node page`.

use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::print;
use hepto_daemon::http_server::SOCKET;
use hepto_diagnostic::{Diagnostic, diagnostic};
use nix::ifaddrs::getifaddrs;

/// The preferred port, the same as `metrics.listen` in the guide.
const DEFAULT_PORT: u16 = 9586;
/// Timeout for reading the node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `page`.
#[derive(Debug, Args)]
pub struct PageArgs {
    #[command(flatten)]
    pub target: Target,
    /// Also serve the page to other devices on the LAN, such as your phone, until Ctrl-C
    #[arg(long)]
    pub share: bool,
}

/// Prints the page's URL. If the node does not serve the page over TCP, proxies it until Ctrl-C.
pub fn run(args: PageArgs) -> anyhow::Result<ExitCode> {
    let run_directory = node_selection::resolve(&args.target)?;
    let status = hepto_status::query_status(&run_directory)?;
    if let Some(address) = status.page
        && !args.share
    {
        print(format!("http://{}/\n", local_address(address)).as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let socket = run_directory.path.join(SOCKET);
    expect_page(&socket)?;
    let address = match args.share {
        true => lan_address(&status.network.uplink.parent)?,
        false => Ipv4Addr::LOCALHOST.into(),
    };
    let listener = listen(address)?;
    print(format!("http://{}/\n", listener.local_addr()?).as_bytes())?;
    io::stdout().flush()?;
    let audience = match args.share {
        true => "visible to everyone on this home's network",
        false => "visible in a browser on this machine",
    };
    eprintln!("{audience} until Ctrl-C");
    loop {
        match listener.accept() {
            Ok((browser, _)) => {
                let socket = socket.clone();
                thread::spawn(move || proxy(&browser, &socket));
            }
            // Probably out of file descriptors: wait for other connections to close.
            Err(_) => thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// Replaces a wildcard address with the loopback address.
fn local_address(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => std::net::Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// Fails if the running node is too old to have a status page.
fn expect_page(socket: &Path) -> anyhow::Result<()> {
    let fetch = || {
        let stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        hepto_http::local::request(stream, "/", &[("Host", "localhost")], None)
    };
    let response = fetch().context("the node does not serve its page; see hepto-node status")?;
    if response.status == 404 {
        return Err(hepto_control::unsupported_request().into());
    }
    Ok(())
}

/// Returns the host's address on the node's parent interface. Prefers IPv4, which is easier to
/// type.
fn lan_address(interface: &str) -> Result<IpAddr, Diagnostic> {
    let all = getifaddrs().into_iter().flatten();
    let own = all.filter(|entry| entry.interface_name == interface);
    let addresses = own.filter_map(|entry| {
        let address = entry.address?;
        let v4 = address
            .as_sockaddr_in()
            .map(|socket| IpAddr::V4(socket.ip()));
        let v6 = address.as_sockaddr_in6().map(|socket| socket.ip());
        v4.or(v6.filter(|ip| !ip.is_unicast_link_local()).map(IpAddr::V6))
    });
    addresses
        .min_by_key(IpAddr::is_ipv6)
        .ok_or_else(|| diagnostic!(E_PAGE_ADDRESS, interface))
}

/// Binds the default port, or an ephemeral port if that is in use.
fn listen(address: IpAddr) -> Result<TcpListener, Diagnostic> {
    let bound = match TcpListener::bind((address, DEFAULT_PORT)) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => TcpListener::bind((address, 0)),
        bound => bound,
    };
    bound.map_err(|error| diagnostic!(E_PAGE_LISTEN, address, error))
}

/// Proxies one browser connection to the node's socket, until the node closes it.
fn proxy(browser: &TcpStream, socket: &Path) {
    let forward = || {
        let node = UnixStream::connect(socket)?;
        let mut from = browser.try_clone()?;
        let mut to = node.try_clone()?;
        // This thread exits when the browser's socket is shut down below.
        thread::spawn(move || io::copy(&mut from, &mut to));
        io::copy(&mut &node, &mut &*browser)
    };
    // Ignore errors: the browser can retry.
    let _ = forward();
    let _ = browser.shutdown(Shutdown::Both);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_address_becomes_loopback() {
        let resolve = |text: &str| local_address(text.parse().unwrap()).to_string();
        assert_eq!(resolve("0.0.0.0:9586"), "127.0.0.1:9586");
        assert_eq!(resolve("[::]:9586"), "[::1]:9586");
        assert_eq!(resolve("192.168.1.10:80"), "192.168.1.10:80");
    }
}
