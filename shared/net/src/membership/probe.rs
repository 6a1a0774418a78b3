//! Diagnoses a seed that does not answer.

use std::fmt;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::timeout;

/// The timeout for each step of probing a seed. It allows for several round trips around the world.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeedFinding {
    /// The seed's name does not resolve.
    Unresolved(String),
    /// The port accepts TCP but refuses UDP, so it is a link or HTTP port.
    NotGossip,
    /// Nothing listens on the UDP port.
    Closed,
    /// Datagrams are not refused, but get no answer.
    Silent,
}

impl fmt::Display for SeedFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unresolved(problem) => write!(f, "its name does not resolve ({problem})"),
            Self::NotGossip => f.write_str(
                "it accepts TCP connections but not gossip (UDP): give the port of --gossip, by default 7400; for a \
                 master's RPC port use --master",
            ),
            Self::Closed => f.write_str("nothing listens on that UDP port, or a firewall refuses it"),
            Self::Silent => f.write_str(
                "no answer: a firewall on the way, another cluster secret or --cluster-id (the log there says which), or \
                 clocks that are more than a minute apart",
            ),
        }
    }
}

/// Probes a seed given as `HOST:PORT`. Takes a few seconds at most.
pub async fn probe_seed(seed: &str) -> SeedFinding {
    let address = match timeout(TIMEOUT, lookup_host(seed)).await {
        Ok(Ok(mut addresses)) => addresses.next().ok_or("it has no address".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the name server does not answer".to_owned()),
    };
    match address {
        Err(problem) => SeedFinding::Unresolved(problem),
        Ok(address) if !refuses_datagrams(address).await => SeedFinding::Silent,
        Ok(address) => match timeout(TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => SeedFinding::NotGossip,
            _ => SeedFinding::Closed,
        },
    }
}

/// Returns whether a datagram to `address` is refused.
async fn refuses_datagrams(address: SocketAddr) -> bool {
    let any: SocketAddr =
        if address.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let asked = async {
        let socket = UdpSocket::bind(any).await?;
        socket.connect(address).await?;
        socket.send(&[0]).await?;
        socket.recv(&mut [0]).await
    };
    matches!(timeout(TIMEOUT, asked).await, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpSocket;

    #[tokio::test]
    async fn probe_classifies_unresponsive_seeds() {
        // Hold one port number for both protocols throughout, so that no other process can take either.
        let (tcp, udp) = loop {
            let tcp = TcpSocket::new_v4().unwrap();
            tcp.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (tcp, udp);
            }
        };
        let address = udp.local_addr().unwrap();
        let seed = address.to_string();
        assert_eq!(probe_seed(&seed).await, SeedFinding::Silent);
        // A connected socket keeps its port, but datagrams from other senders are refused.
        udp.connect(address).await.unwrap();
        assert_eq!(probe_seed(&seed).await, SeedFinding::Closed);
        let _link = tcp.listen(1).unwrap();
        assert_eq!(probe_seed(&seed).await, SeedFinding::NotGossip);
        // A name with a NUL byte fails before it reaches the resolver, so no query is sent.
        assert!(matches!(probe_seed("no\0host:7400").await, SeedFinding::Unresolved(_)));
    }
}
