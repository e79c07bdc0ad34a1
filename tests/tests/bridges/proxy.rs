//! An MQTT proxy that can simulate outages and rewrite packets. While down, it accepts and closes connections, as a load
//! balancer does.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::frame;
use mainstem_tests::server::WAIT_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Callback for each packet's type and mutable body. Returning false closes the connection.
type PacketHook = dyn Fn(u8, &mut [u8]) -> bool + Send + Sync;

pub struct Proxy {
    pub address: SocketAddr,
    is_up: watch::Sender<bool>,
    refused: watch::Sender<u64>,
}

impl Proxy {
    pub fn start(target: SocketAddr) -> Result<Self> {
        Self::with_hook(target, |_, _| true)
    }

    pub fn with_hook(
        target: SocketAddr,
        hook: impl Fn(u8, &mut [u8]) -> bool + Send + Sync + 'static,
    ) -> Result<Self> {
        Self::listen(Ipv4Addr::LOCALHOST, target, Arc::new(hook))
    }

    pub fn listen(host: Ipv4Addr, target: SocketAddr, hook: Arc<PacketHook>) -> Result<Self> {
        let listener = std::net::TcpListener::bind((host, 0))?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let is_up = watch::Sender::new(true);
        let refused = watch::Sender::new(0);
        let proxy = Self {
            address: listener.local_addr()?,
            is_up: is_up.clone(),
            refused: refused.clone(),
        };
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let changes = is_up.subscribe();
                if *is_up.borrow() {
                    tokio::spawn(serve(client, target, changes, Arc::clone(&hook)));
                } else {
                    refused.send_modify(|count| *count += 1);
                }
            }
        });
        Ok(proxy)
    }

    /// Takes the proxy down, and waits until all its connections are closed.
    pub async fn take_down(&self) {
        self.is_up.send_replace(false);
        self.is_up.closed().await;
    }

    pub fn restore(&self) {
        self.is_up.send_replace(true);
    }

    pub async fn await_refusals(&self, count: u64) -> Result<()> {
        tokio::time::timeout(
            WAIT_TIMEOUT,
            self.refused.subscribe().wait_for(|refused| *refused >= count),
        )
        .await??;
        Ok(())
    }
}

async fn serve(
    mut client: TcpStream,
    target: SocketAddr,
    mut is_up: watch::Receiver<bool>,
    hook: Arc<PacketHook>,
) -> Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let client = client.split();
    let server = server.split();
    tokio::select! {
        ended = copy(client.0, server.1, &*hook) => ended,
        ended = copy(server.0, client.1, &*hook) => ended,
        changed = is_up.changed() => Ok(changed?),
    }
}

async fn copy(from: ReadHalf<'_>, mut to: WriteHalf<'_>, hook: &PacketHook) -> Result<()> {
    let mut from = BufReader::new(from);
    loop {
        let first = from.read_u8().await?;
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let digit = from.read_u8().await?;
            length |= usize::from(digit & 0x7F) << shift;
            if digit < 0x80 {
                break;
            }
        }
        let mut body = vec![0; length];
        from.read_exact(&mut body).await?;
        ensure!(hook(first >> 4, &mut body), "closed by the hook");
        to.write_all(&frame(first, &body)).await?;
    }
}
