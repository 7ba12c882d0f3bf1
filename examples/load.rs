//! Load for the benchmarks that redis-benchmark cannot make: requests of several commands, on connections that were
//! prepared. Prints the number of requests, their rate, and the p50 and p99 of a round trip in milliseconds.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use kvorum::types::rng::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Each of these in a request becomes as many random digits.
const RANDOM: &[u8] = b"?????";

#[derive(Parser)]
struct Load {
    port: u16,
    connections: usize,
    pipeline: usize,
    seconds: f64,
    /// More connections, which listen to `channel`. Each must get a message for each request.
    subscribers: usize,
    /// Commands in RESP that each connection sends first.
    greeting: String,
    /// The commands of each request, in RESP. They are dealt out to the connections, and reused if there are too few.
    #[arg(required = true)]
    requests: Vec<String>,
    /// How many consecutive requests each connection gets. It sends them in turn.
    #[arg(long, default_value = "1")]
    turns: NonZeroUsize,
}

/// A pipeline of one request, and the places of its random digits.
struct Batch {
    bytes: Vec<u8>,
    places: Vec<usize>,
}

impl Batch {
    fn new(request: &str, pipeline: usize) -> Self {
        let bytes = request.repeat(pipeline).into_bytes();
        let places = memchr::memmem::find_iter(&bytes, RANDOM).collect();
        Self { bytes, places }
    }

    /// The pipeline, with new random digits.
    fn vary(&mut self, rng: &mut Rng) -> &[u8] {
        for digit in self.places.iter().flat_map(|&at| at..at + RANDOM.len()) {
            self.bytes[digit] = b'0' + rng.below(10) as u8;
        }
        &self.bytes
    }
}

/// Sends commands, and counts the lines of their replies.
async fn count_lines(stream: &mut TcpStream, commands: &[u8]) -> Result<usize> {
    stream.write_all(&[commands, b"PING\r\n"].concat()).await?;
    let mut replies = vec![b'\n'];
    while !replies.ends_with(b"+PONG\r\n") {
        ensure!(stream.read_buf(&mut replies).await? > 0, "the server has closed the connection");
    }
    ensure!(memchr::memmem::find(&replies, b"\n-").is_none(), "{}", replies.escape_ascii());
    Ok(memchr::memchr_iter(b'\n', &replies).count() - 2)
}

/// The times of one connection's round trips. All replies must have as many lines as the first.
async fn round_trips(load: &Load, mut stream: TcpStream, number: usize, until: Instant) -> Result<Vec<Duration>> {
    let own = load.requests.iter().cycle().skip(number * load.turns.get()).take(load.turns.get());
    let mut batches: Vec<Batch> = own.map(|request| Batch::new(request, load.pipeline)).collect();
    let mut rng = Rng::new(number as u64);
    let lines = count_lines(&mut stream, batches[0].vary(&mut rng)).await?;
    let (mut times, mut replies) = (Vec::new(), Vec::with_capacity(1 << 16));
    // At least one, or a slow machine has no percentile.
    while times.is_empty() || Instant::now() < until {
        let requests = batches[(times.len() + 1) % load.turns].vary(&mut rng);
        let begun = Instant::now();
        stream.write_all(requests).await?;
        replies.clear();
        while memchr::memchr_iter(b'\n', &replies).count() < lines {
            ensure!(stream.read_buf(&mut replies).await? > 0, "the server has closed the connection");
            ensure!(!replies.contains(&b'-'), "{}", replies.escape_ascii());
        }
        times.push(begun.elapsed());
    }
    Ok(times)
}

/// Counts the messages that come before a last one, `end`.
async fn count_messages(mut stream: TcpStream) -> Result<usize> {
    const END: &[u8] = b"\nend\r\n";
    let (mut count, mut bytes) = (0, Vec::with_capacity(1 << 16));
    while !bytes.ends_with(END) {
        bytes.drain(..bytes.len().saturating_sub(END.len()));
        let known = bytes.len();
        ensure!(stream.read_buf(&mut bytes).await? > 0, "the server has closed a subscriber");
        count += memchr::memchr_iter(b'>', &bytes[known..]).count();
    }
    Ok(count - 1)
}

async fn connect(port: u16, greeting: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    count_lines(&mut stream, greeting.as_bytes()).await?;
    Ok(stream)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let load: &Load = Box::leak(Box::new(Load::parse()));
    let (mut subscribers, mut streams) = (Vec::new(), Vec::new());
    for _ in 0..load.subscribers {
        subscribers.push(tokio::spawn(count_messages(connect(load.port, "HELLO 3\r\nSUBSCRIBE channel\r\n").await?)));
    }
    for _ in 0..load.connections {
        streams.push(connect(load.port, &load.greeting).await?);
    }
    let begun = Instant::now();
    let until = begun + Duration::from_secs_f64(load.seconds);
    let tasks: Vec<_> =
        (0..).zip(streams).map(|(number, stream)| tokio::spawn(round_trips(load, stream, number, until))).collect();
    let mut times = Vec::new();
    for task in tasks {
        times.extend(task.await??);
    }
    let requests = (times.len() + load.connections) * load.pipeline;
    if !subscribers.is_empty() {
        connect(load.port, "PUBLISH channel end\r\n").await?;
    }
    for subscriber in subscribers {
        ensure!(subscriber.await?? == requests, "a subscriber has missed messages");
    }
    let rate = requests as f64 / begun.elapsed().as_secs_f64();
    times.sort_unstable();
    let [p50_ms, p99_ms] = [50, 99].map(|percent| times[times.len() * percent / 100].as_secs_f64() * 1e3);
    println!("{requests} {rate} {p50_ms} {p99_ms}");
    Ok(())
}
