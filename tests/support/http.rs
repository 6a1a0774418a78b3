//! A minimal HTTP client that distinguishes complete from truncated responses. The product's client is not used because
//! it retries broken connections, and these tests must observe every attempt.

use super::{START_TIMEOUT, wait_for};
use parking_lot::Mutex;
use quipu_net::trust::http_client_config;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a connection within this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a read. It is longer than any test stops a master, so that late responses are observed too.
const READ_TIMEOUT: Duration = Duration::from_secs(8);
/// Largest response body that the client accepts.
const BODY_BYTES_MAX: u64 = 64 << 20;

/// A complete response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub status: u16,
    pub media_type: String,
    pub body: Vec<u8>,
}

impl Answer {
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    pub(crate) fn code(&self) -> String {
        self.json()["code"].as_str().unwrap_or_default().to_owned()
    }

    pub(crate) fn is_busy(&self) -> bool {
        matches!(self.status, 429 | 503)
    }
}

/// A bearer token that clients share, so that one renewal applies to all. An empty token is not sent.
#[derive(Clone)]
pub(crate) struct Token(Arc<Mutex<String>>);

impl Token {
    pub(crate) fn new(text: &str) -> Self {
        Self(Arc::new(Mutex::new(text.to_owned())))
    }

    pub(crate) fn text(&self) -> String {
        self.0.lock().clone()
    }

    pub(crate) fn renew(&self, text: &str) {
        text.clone_into(&mut self.0.lock());
    }
}

trait Socket: Read + Write + Send + Sync {}

impl<S: Read + Write + Send + Sync> Socket for S {}

/// An HTTP client that reconnects after its connection breaks.
pub(crate) struct Client {
    /// Addresses of the masters. Requests go to the first.
    addresses: Vec<SocketAddr>,
    token: Token,
    tls: Option<Arc<ClientConfig>>,
    /// Timeout for each read and write.
    timeout: Duration,
    stream: Option<BufReader<Box<dyn Socket>>>,
}

impl Client {
    pub(crate) fn new(address: SocketAddr, token: &str) -> Self {
        Self::with(address, Token::new(token)).with_timeout(START_TIMEOUT)
    }

    /// Sets the timeout of later connections, for a test that needs a response and will not retry.
    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns a client whose token can be renewed.
    pub(crate) fn with(address: SocketAddr, token: Token) -> Self {
        Self::for_masters(vec![address], token, None)
    }

    /// Returns a client that tries the next master after a failure. It uses TLS if given a CA certificate in PEM.
    pub(crate) fn for_masters(addresses: Vec<SocketAddr>, token: Token, authority: Option<&str>) -> Self {
        let tls = authority.map(|pem| {
            quipu_net::trust::install_crypto_provider();
            let mut config = http_client_config(pem.as_bytes()).expect("an authority");
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            Arc::new(config)
        });
        Self { addresses, token, tls, timeout: READ_TIMEOUT, stream: None }
    }

    /// Returns a copy of this client with its own connection, which starts at a random master.
    pub(crate) fn another(&self) -> Self {
        let mut addresses = self.addresses.clone();
        addresses.rotate_left(rand::random_range(0..self.addresses.len()));
        Self { addresses, token: self.token.clone(), tls: self.tls.clone(), timeout: self.timeout, stream: None }
    }

    fn connect(&self) -> io::Result<Box<dyn Socket>> {
        let stream = TcpStream::connect_timeout(&self.addresses[0], CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.set_write_timeout(Some(self.timeout))?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        let connection =
            ClientConnection::new(Arc::clone(tls), self.addresses[0].ip().into()).map_err(io::Error::other)?;
        Ok(Box::new(StreamOwned::new(connection, stream)))
    }

    /// Sends a request once. After an error, the master may or may not have received it.
    pub(crate) fn ask(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Answer> {
        let answer = self.exchange(method, path, headers, body);
        if self.addresses.len() > 1 && !answer.as_ref().is_ok_and(|answer| answer.status != 503) {
            self.addresses.rotate_left(1);
            self.stream = None;
        }
        answer
    }

    fn exchange(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> io::Result<Answer> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => BufReader::new(self.connect()?),
        };
        let token = self.token.text();
        let mut request =
            format!("{method} {path} HTTP/1.1\r\nhost: {}\r\ncontent-length: {}\r\n", self.addresses[0], body.len());
        if !token.is_empty() {
            request += &format!("authorization: Bearer {token}\r\n");
        }
        for (name, value) in headers {
            request += &format!("{name}: {value}\r\n");
        }
        request += "\r\n";
        let mut request = request.into_bytes();
        request.extend_from_slice(body);
        stream.get_mut().write_all(&request)?;
        let (answer, keep) = read_answer(&mut stream)?;
        if answer.status == 401 && self.token.text() != token {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the token was renewed meanwhile"));
        }
        if keep {
            self.stream = Some(stream);
        }
        Ok(answer)
    }

    pub(crate) fn get(&mut self, path: &str) -> io::Result<Answer> {
        self.ask("GET", path, &[], b"")
    }

    /// Waits until the explanation of a job contains `part`.
    #[track_caller]
    pub(crate) fn wait_until_explained(&mut self, job: u64, part: &str) {
        let path = format!("/v1/jobs/{job}/explain");
        wait_for(part, 2 * START_TIMEOUT, || {
            self.get(&path).ok().filter(|answer| String::from_utf8_lossy(&answer.body).contains(part))
        });
    }
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

fn read_line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line)?;
    match line.strip_suffix("\r\n") {
        Some(line) => Ok(line.to_owned()),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Reads a response, and returns it with whether the connection can be reused.
fn read_answer(stream: &mut impl BufRead) -> io::Result<(Answer, bool)> {
    let status_line = read_line(stream)?;
    let status = status_line.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| malformed(&status_line))?;
    let (mut length, mut chunked, mut keep) = (None, false, true);
    let mut media_type = String::new();
    loop {
        let line = read_line(stream)?;
        if line.is_empty() {
            break;
        }
        let (name, value) = line.split_once(':').ok_or_else(|| malformed(&line))?;
        let value = value.trim();
        match name.to_ascii_lowercase().as_str() {
            "content-length" => length = Some(value.parse::<u64>().map_err(|_| malformed(&line))?),
            "transfer-encoding" => chunked = value.eq_ignore_ascii_case("chunked"),
            "content-type" => media_type = value.to_owned(),
            "connection" => keep = !value.eq_ignore_ascii_case("close"),
            _ => {}
        }
    }
    let mut body = Vec::new();
    if chunked {
        loop {
            let line = read_line(stream)?;
            let size =
                u64::from_str_radix(line.split(';').next().unwrap_or_default(), 16).map_err(|_| malformed(&line))?;
            read_exactly(stream, size, &mut body)?;
            if !read_line(stream)?.is_empty() {
                return Err(malformed("a chunk is longer than it says"));
            }
            if size == 0 {
                break;
            }
        }
    } else {
        read_exactly(stream, length.unwrap_or(0), &mut body)?;
    }
    Ok((Answer { status, media_type, body }, keep))
}

fn read_exactly(stream: &mut impl BufRead, count: u64, body: &mut Vec<u8>) -> io::Result<()> {
    if body.len() as u64 + count > BODY_BYTES_MAX {
        return Err(malformed("the answer is too long"));
    }
    if stream.take(count).read_to_end(body)? as u64 == count {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
