//! Connections between nodes of the same role, for any protocol. They use mutual TLS, followed by the same exchange of
//! prefaces as on a link, which authenticates the names of both ends.

use super::handshake::{Channel, HandshakeError, read_preface, write_preface};
use crate::trust::proof::Side;
use crate::trust::{NodeName, NodeTrust, TrustError};
use rustls::server::ClientHello;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{StartHandshake, TlsConnector, client, server};

/// Makes and accepts connections between the masters of a cluster, or between its workers, for one protocol.
#[derive(Clone, Debug)]
pub struct PeerChannel {
    trust: Arc<NodeTrust>,
    protocol: &'static [u8],
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl PeerChannel {
    /// Creates a channel. The ALPN name `protocol` distinguishes its connections from others on the same port.
    pub fn new(trust: Arc<NodeTrust>, protocol: &'static [u8]) -> Result<Self, TrustError> {
        let mut server = Arc::unwrap_or_clone(trust.link_server_config()?);
        let mut client = Arc::unwrap_or_clone(trust.link_client_config()?);
        server.alpn_protocols = vec![protocol.to_vec()];
        client.alpn_protocols = vec![protocol.to_vec()];
        Ok(Self { trust, protocol, server: Arc::new(server), client: Arc::new(client) })
    }

    /// Returns whether a client hello offers this channel's protocol.
    pub fn is_meant(&self, hello: &ClientHello<'_>) -> bool {
        hello.alpn().is_some_and(|mut protocols| protocols.any(|name| name == self.protocol))
    }

    /// Completes the handshake of a connection that a node of the same role has opened. Returns the stream and the
    /// peer's name.
    pub async fn accept<S>(&self, begun: StartHandshake<S>) -> io::Result<(server::TlsStream<S>, NodeName)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut stream = begun.into_stream(Arc::clone(&self.server)).await?;
        let name = async {
            let channel = Channel::from_server(stream.get_ref().1)?;
            write_preface(&mut stream, Side::Server, &channel, &self.trust).await?;
            self.check_role(read_preface(&mut stream, Side::Client, &channel, &self.trust).await?)
        };
        let name = name.await.map_err(io::Error::other)?;
        Ok((stream, name))
    }

    /// Opens a connection to a node of the same role.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<(client::TlsStream<TcpStream>, NodeName)> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // TLS needs no real server name: the peer's certificate is checked against the cluster's authorities, and the
        // name in the certificate is checked against the peer's preface.
        let name = ServerName::IpAddress(address.ip().into());
        let mut stream = TlsConnector::from(Arc::clone(&self.client)).connect(name, stream).await?;
        let name = async {
            let channel = Channel::from_client(stream.get_ref().1)?;
            let name = self.check_role(read_preface(&mut stream, Side::Server, &channel, &self.trust).await?)?;
            write_preface(&mut stream, Side::Client, &channel, &self.trust).await?;
            Ok::<_, HandshakeError>(name)
        };
        let name = name.await.map_err(io::Error::other)?;
        Ok((stream, name))
    }

    fn check_role(&self, name: NodeName) -> Result<NodeName, HandshakeError> {
        let role = self.trust.name().role();
        if name.role() == role { Ok(name) } else { Err(HandshakeError::WrongRole(name.to_string(), role)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trust::{ClusterSecret, Pki, node_name};
    use quipu_spec::ids::{NodeId, Role};
    use std::time::SystemTime;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::LazyConfigAcceptor;
    use uuid::Uuid;

    fn channel(secret: &ClusterSecret, role: Role, protocol: &'static [u8]) -> PeerChannel {
        let name = node_name(role, &NodeId::random(role), Uuid::new_v4());
        let trust = NodeTrust::new(secret, "peers", name, &Pki::Derived, SystemTime::now()).unwrap();
        PeerChannel::new(Arc::new(trust), protocol).unwrap()
    }

    /// Connects `here` to `there`. Returns whether the protocol matched, the name that `there` authenticated, and
    /// whether `here` received the greeting.
    async fn meet(there: PeerChannel, here: &PeerChannel) -> (bool, io::Result<String>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let accepted = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let begun = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await.unwrap();
            let is_meant = there.is_meant(&begun.client_hello());
            let met = async {
                let (mut stream, name) = there.accept(begun).await?;
                stream.write_all(b"hi").await?;
                Ok(name.to_string())
            };
            (is_meant, met.await)
        });
        let greeted = async {
            let (mut stream, _) = here.connect(address).await?;
            let mut greeting = [0; 2];
            stream.read_exact(&mut greeting).await
        };
        let greeted = greeted.await.is_ok();
        let (is_meant, met) = accepted.await.unwrap();
        (is_meant, met, greeted)
    }

    #[tokio::test]
    async fn master_accepts_only_masters_with_the_same_secret_as_peers() {
        let (secret, other) = (ClusterSecret::generate().unwrap(), ClusterSecret::generate().unwrap());
        let there = || channel(&secret, Role::Master, b"a/1");
        let here = channel(&secret, Role::Master, b"a/1");
        let (is_meant, met, greeted) = meet(there(), &here).await;
        assert!(is_meant && greeted);
        assert_eq!(met.unwrap(), here.trust.name().as_str());
        for stranger in [
            channel(&secret, Role::Worker, b"a/1"),
            channel(&other, Role::Master, b"a/1"),
            channel(&secret, Role::Master, b"b/1"),
        ] {
            let (_, met, greeted) = meet(there(), &stranger).await;
            assert!(met.is_err() && !greeted, "{stranger:?}");
        }
        // A master that dials its own address.
        assert!(!meet(here.clone(), &here).await.2);
    }
}
