//! Runs an administrator's command on a master.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use hepto_base::helper_process::{SELF_EXE, isolated_command};
use hepto_control::terminal::CALLER_TERMINAL_VARIABLE;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{sleep, timeout};

use super::frame::{self, Start, Stream};
use super::policy;
use crate::limits::Slot;
use crate::list::Grant;
use crate::shared::Shared;

const CALLER_VARIABLE: &str = "HEPTO_CALLER";
/// The time from SIGINT to SIGKILL, once the connection has closed.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

type Writer = Mutex<WriteHalf<Stream>>;

/// Returns the administrator for whom this process runs a remote command.
pub fn caller() -> Option<String> {
    std::env::var(CALLER_VARIABLE).ok()
}

/// Serves one command. Dropping the future stops it.
pub async fn serve(shared: &Shared, grant: &Grant, slot: &Slot, stream: Stream) -> io::Result<()> {
    let (mut reader, writer) = tokio::io::split(stream);
    let writer = &Mutex::new(writer);
    let (frame::START, start) = timeout(frame::TIMEOUT, frame::read(&mut reader)).await?? else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let (interrupt, interrupts) = mpsc::channel(1);
    let mut child = match spawn(shared, grant, slot, &serde_json::from_slice(&start)?).await {
        Ok(child) => child,
        Err(error) => {
            error.log();
            send(
                writer,
                frame::STDERR,
                format!("error: {error}\n").as_bytes(),
            )
            .await?;
            send(writer, frame::EXIT, &[error.exit() as u8]).await?;
            return timeout(frame::TIMEOUT, receive_input(reader, None, interrupt)).await?;
        }
    };
    let input = receive_input(reader, child.stdin.take(), interrupt);
    let (mut stdout, mut stderr) = child
        .stdout
        .take()
        .zip(child.stderr.take())
        .expect("both are pipes");
    let exit = tokio::spawn(supervise(child, interrupts));
    let output = async {
        tokio::try_join!(
            send_output(writer, frame::STDOUT, &mut stdout),
            send_output(writer, frame::STDERR, &mut stderr)
        )?;
        send(
            writer,
            frame::EXIT,
            &[exit.await?.unwrap_or(Exit::Failed as u8)],
        )
        .await
    };
    // The client closes first. Closing with unread input would reset the connection, and lose output.
    tokio::try_join!(input, output, send_heartbeats(writer)).map(drop)
}

async fn spawn(
    shared: &Shared,
    grant: &Grant,
    slot: &Slot,
    start: &Start,
) -> Result<Child, Diagnostic> {
    let name = &grant.name;
    if !grant.has_token(&start.token) {
        return Err(diagnostic!(E_ADMIN_DENIED::token, name).with_exit(Exit::NoPermission));
    }
    if slot.is_refused {
        let max = slot.quota.max_connections;
        return Err(diagnostic!(E_ADMIN_REMOTE::limit, name, max).with_exit(Exit::NotReady));
    }
    let Some((subcommand, rest)) = policy::authorize(&grant.scope, &start.arguments) else {
        return Err(diagnostic!(E_ADMIN_DENIED::command, name).with_exit(Exit::NoPermission));
    };
    // Notification URLs are secrets.
    let logged = if subcommand.starts_with("notify") {
        &[]
    } else {
        rest
    };
    tracing::info!("administrator {name}: {subcommand} {logged:?}");
    let mut command = Command::from(isolated_command(SELF_EXE));
    // The parser rejects a second --node, and --config, so no other node of this host can be selected.
    command
        .args(subcommand.split(' '))
        .args(["--node", &shared.settings.instance])
        .args(rest);
    command.env(CALLER_VARIABLE, name).envs(
        start
            .has_terminal
            .then_some((CALLER_TERMINAL_VARIABLE, "1")),
    );
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let child = shared
        .host
        .spawn(async move { command.kill_on_drop(true).spawn() });
    let child = child.await.unwrap_or_else(|error| Err(error.into()));
    child.map_err(|error| diagnostic!(E_ADMIN_REMOTE::spawn, error))
}

/// Forwards interrupts, and stops the child once their channel closes. Returns its exit code.
async fn supervise(mut child: Child, mut interrupts: mpsc::Receiver<()>) -> Option<u8> {
    let mut signal_exit = None;
    loop {
        let interrupt = tokio::select! {
            status = child.wait() => return status.ok()?.code().map(|code| code as u8).or(signal_exit),
            interrupt = interrupts.recv() => interrupt,
        };
        signal_exit = Some(Exit::Interrupted as u8);
        kill_process(Pid::from_raw(child.id()?.cast_signed())?, Signal::INT).ok()?;
        if interrupt.is_none() {
            let _ = timeout(GRACE_PERIOD, child.wait()).await;
            let _ = child.kill().await;
            return signal_exit;
        }
    }
}

/// Runs until the connection closes, which it returns as an error.
async fn receive_input(
    mut reader: ReadHalf<Stream>,
    mut stdin: Option<ChildStdin>,
    interrupt: mpsc::Sender<()>,
) -> io::Result<()> {
    loop {
        let (kind, data) = frame::read(&mut reader).await?;
        if kind == frame::INTERRUPT {
            let _ = interrupt.try_send(());
        } else if let (frame::STDIN, Some(pipe)) = (kind, &mut stdin)
            && (data.is_empty() || pipe.write_all(&data).await.is_err())
        {
            stdin = None;
        }
    }
}

async fn send(writer: &Writer, kind: u8, payload: &[u8]) -> io::Result<()> {
    frame::write(&mut *writer.lock().await, kind, payload).await
}

async fn send_output(
    writer: &Writer,
    kind: u8,
    pipe: &mut (dyn AsyncRead + Send + Unpin),
) -> io::Result<()> {
    let mut buffer = vec![0; frame::CHUNK_BYTES];
    while let length @ 1.. = pipe.read(&mut buffer).await? {
        send(writer, kind, &buffer[..length]).await?;
    }
    Ok(())
}

async fn send_heartbeats(writer: &Writer) -> io::Result<()> {
    loop {
        sleep(frame::HEARTBEAT_INTERVAL).await;
        send(writer, frame::STDOUT, &[]).await?;
    }
}
