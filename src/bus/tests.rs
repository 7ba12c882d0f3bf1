//! Tests with two buses over loopback.

use std::sync::atomic::AtomicUsize;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::greeting::GREETING_MAX_BYTES;
use super::stream::FrameReader;
use super::*;
use crate::limits::{BUS_GUEST_FRAME_MAX_BYTES, BUS_GUESTS_MAX, BUS_REQUESTS_IN_FLIGHT_MAX, BUS_SHORT_FRAME_BYTES};

const ECHO: u8 = SERVICE_FIRST_FREE;
const SLOW: u8 = SERVICE_FIRST_FREE + 1;
const JOIN: u8 = SERVICE_FIRST_FREE + 2;
const SOON: Duration = Duration::from_secs(3);

async fn start(node: u64, cluster: u128, tls: Option<Tls>, secrets: Secrets) -> Arc<Bus> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port").into();
    Bus::start(BusOptions { node: NodeId(node), listener, cluster, tls, secrets, may_be_outdated: false })
        .expect("starts")
}

async fn bus(node: u64, cluster: u128) -> Arc<Bus> {
    start(node, cluster, None, Secrets::default()).await
}

fn echo() -> Handler {
    Arc::new(|incoming| Box::pin(async move { Ok(incoming.payload.into()) }))
}

async fn pair() -> (Arc<Bus>, Arc<Bus>) {
    let (a, b) = (bus(1, 7).await, bus(2, 7).await);
    a.set_address(NodeId(2), &b.local_address().to_string());
    b.serve(ECHO, echo());
    (a, b)
}

async fn ask(bus: &Bus, service: u8, payload: &'static [u8]) -> Result<Bytes, BusError> {
    bus.call(&NodeId(2).into(), Class::Raft, service, 5, Bytes::from_static(payload), SOON).await
}

#[tokio::test]
async fn calls_are_answered_refused_and_counted() {
    let (a, b) = pair().await;
    assert_eq!(ask(&a, ECHO, b"hello").await, Ok(Bytes::from_static(b"hello")));
    assert_eq!(ask(&a, 200, b"hello").await, Err(BusError::Unserved("no such service".to_owned())));
    b.serve(SLOW, Arc::new(|_| Box::pin(async { Err("not today".to_owned()) })));
    assert_eq!(ask(&a, SLOW, b"").await, Err(BusError::Refused("not today".to_owned())));
    let ours = &a.peers()[0];
    assert_eq!((ours.node, ours.class, ours.is_inbound), (Some(NodeId(2)), Class::Raft, false));
    assert!(ours.connected_for.is_some() && ours.bytes_in > 0 && ours.bytes_out > 0);
    let theirs = &b.peers()[0];
    assert_eq!((theirs.node, theirs.is_inbound), (Some(NodeId(1)), true));
    assert_eq!(theirs.bytes_in, ours.bytes_out);
}

#[tokio::test]
async fn a_service_that_panics_costs_its_request_only() {
    let (a, b) = pair().await;
    b.serve(
        SLOW,
        Arc::new(|incoming| {
            assert!(incoming.payload != "before", "a defect");
            Box::pin(async move {
                if incoming.payload == "later" {
                    tokio::task::yield_now().await;
                }
                panic!("a defect");
            })
        }),
    );
    let waiting = a.start_call(&NodeId(2).into(), Class::Raft, ECHO, 0, Body::default(), Urgency::Now).expect("queued");
    assert_eq!(ask(&a, SLOW, b"before").await, Err(BusError::Panicked));
    assert_eq!(ask(&a, SLOW, b"now").await, Err(BusError::Panicked));
    assert_eq!(ask(&a, SLOW, b"later").await, Err(BusError::Panicked));
    assert!(waiting.await.is_ok() && ask(&a, ECHO, b"on").await.is_ok());
    assert_eq!(b.peers().len(), 1, "it is the first connection still");
}

#[tokio::test]
async fn answers_come_in_any_order_and_large_ones_whole() {
    let (a, b) = pair().await;
    let (release, released) = watch::channel(false);
    let slow: Handler = Arc::new(move |incoming| {
        let mut released = released.clone();
        Box::pin(async move {
            released.wait_for(|released| *released).await.map_err(|error| error.to_string())?;
            Ok(incoming.payload.into())
        })
    });
    b.serve(SLOW, slow);
    let target = Target::Node(NodeId(2));
    let first = a.start_call(&target, Class::Raft, SLOW, 0, Bytes::from_static(b"first").into(), Urgency::Now);
    let first = first.expect("queued");
    let large = Bytes::from(vec![9; 5_000_000]);
    let second = a.call(&target, Class::Raft, ECHO, 0, large.clone(), SOON).await;
    assert!(second == Ok(large));
    release.send_replace(true);
    assert_eq!(first.await, Ok(Bytes::from_static(b"first")));
}

#[tokio::test]
async fn requests_begin_in_the_order_in_which_they_were_sent() {
    let (a, b) = pair().await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let recorder: Handler = Arc::new({
        let seen = Arc::clone(&seen);
        move |incoming| {
            let seen = Arc::clone(&seen);
            Box::pin(async move {
                seen.lock().push(incoming.group);
                tokio::task::yield_now().await;
                Ok(Body::default())
            })
        }
    });
    b.serve(SLOW, recorder);
    let target = Target::Node(NodeId(2));
    let calls: Vec<_> = (0..500)
        .map(|group| a.start_call(&target, Class::Raft, SLOW, group, Body::default(), Urgency::Gather).expect("queued"))
        .collect();
    for call in calls {
        assert_eq!(call.await, Ok(Bytes::new()));
    }
    assert!(seen.lock().iter().copied().eq(0..500));
}

#[tokio::test]
async fn clusters_and_nodes_do_not_mix() {
    let (a, b) = pair().await;
    let other = bus(1, 8).await;
    other.set_address(NodeId(2), &b.local_address().to_string());
    assert!(matches!(ask(&other, ECHO, b"x").await, Err(BusError::Stranger(_))));
    // A different node is at the address.
    a.set_address(NodeId(3), &b.local_address().to_string());
    let wrong = a.call(&NodeId(3).into(), Class::Raft, ECHO, 0, Bytes::new(), SOON).await;
    assert!(matches!(wrong, Err(BusError::Stranger(_))), "{wrong:?}");
    assert_eq!(a.found_instead_of(NodeId(3), Class::Raft), Some(NodeId(2)));
    // That node does not hide the cause of a later rejection.
    b.set_identity(8, NodeId(3));
    a.dial_again(&NodeId(3).into());
    let foreign = a.call(&NodeId(3).into(), Class::Raft, ECHO, 0, Bytes::new(), SOON).await;
    assert!(matches!(foreign, Err(BusError::Stranger(_))), "{foreign:?}");
    assert_eq!(a.found_instead_of(NodeId(3), Class::Raft), None);
    assert_eq!(a.call(&NodeId(9).into(), Class::Raft, ECHO, 0, Bytes::new(), SOON).await, Err(BusError::NoAddress(9)));
}

#[tokio::test]
async fn a_node_in_no_cluster_reaches_only_guest_services() {
    let (_, b) = pair().await;
    b.serve_guests(JOIN, echo());
    let guest = bus(0, 0).await;
    let target = Target::Address(b.local_address().to_string());
    let call = async |service| guest.call(&target, Class::Raft, service, 0, Bytes::from_static(b"me"), SOON).await;
    assert_eq!(call(JOIN).await, Ok(Bytes::from_static(b"me")));
    assert_eq!(call(ECHO).await, Err(BusError::Unserved("not in the same cluster".to_owned())));
    guest.set_identity(7, NodeId(3));
    // The guest connection is closed, and the next one is a member connection.
    let deadline = tokio::time::Instant::now() + SOON;
    while call(ECHO).await != Ok(Bytes::from_static(b"me")) {
        assert!(tokio::time::Instant::now() < deadline, "it never became a member");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A raw connection on which a test writes frames directly.
struct Raw {
    reader: FrameReader<tokio::io::ReadHalf<TcpStream>>,
    writer: tokio::io::WriteHalf<TcpStream>,
}

impl Raw {
    async fn greet(bus: &Bus, cluster: u128) -> Self {
        let stream = TcpStream::connect(bus.local_address()).await.expect("connects");
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = FrameReader::new(reader, GREETING_MAX_BYTES);
        let own = Own {
            cluster,
            node: NodeId(99),
            secrets: &Secrets::default(),
            binding: Binding::default(),
            may_be_outdated: false,
        };
        greeting::greet(&mut reader, &mut writer, &own, Class::Raft).await.expect("they greet");
        Self { reader, writer }
    }

    async fn send(&mut self, kind: frame::Kind, service: u8, payload: &[u8]) {
        let head = frame::Header { kind, service, group: 0, request: 5 }.encode(payload.len());
        self.writer.write_all(&[&head[..], payload].concat()).await.expect("sent");
    }

    /// Returns the next frame, or `None` if the connection has ended.
    async fn next(&mut self) -> Option<(frame::Kind, Bytes)> {
        let next = tokio::time::timeout(SOON, self.reader.next(|_| {}, |_| true)).await.expect("something happens");
        next.ok().flatten().map(|(header, payload)| (header.kind, payload.expect("wanted")))
    }
}

#[tokio::test]
async fn whoever_does_not_greet_is_not_talked_to() {
    let (_, b) = pair().await;
    let mut other_form = frame::Header::plain(frame::Kind::Hello).encode(8).to_vec();
    other_form[4] = 9;
    for greeting in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 64], &[0; 64], &other_form] {
        let mut stream = TcpStream::connect(b.local_address()).await.expect("connects");
        stream.write_all(greeting).await.expect("writes");
        let mut answer = Vec::new();
        // Either a close or a reset is acceptable.
        drop(tokio::time::timeout(SOON, stream.read_to_end(&mut answer)).await.expect("it is closed"));
        assert!(answer.is_empty() || answer[5] == frame::Kind::Refusal as u8);
    }
    assert!(b.peers().is_empty());
    // A member that sends an invalid frame is disconnected.
    let mut member = Raw::greet(&b, 7).await;
    member.writer.write_all(&[0xff; 100]).await.expect("writes");
    assert_eq!(member.next().await, None);
}

#[tokio::test]
async fn what_a_newer_member_asks_is_answered_and_costs_nothing_else() {
    let (_, b) = pair().await;
    let mut member = Raw::greet(&b, 7).await;
    let long = vec![1; 10 * BUS_SHORT_FRAME_BYTES];
    let unserved = Some((frame::Kind::Unserved, Bytes::from_static(b"no such service")));
    for payload in [&b"short"[..], &long] {
        member.send(frame::Kind::Request, 250, payload).await;
        assert_eq!(member.next().await, unserved);
    }
    member.send(frame::Kind::OneWay, 250, &long).await;
    member.send(frame::Kind::Request, ECHO, b"still here").await;
    assert_eq!(member.next().await, Some((frame::Kind::Answer, Bytes::from_static(b"still here"))));
}

#[tokio::test]
async fn guests_are_few_brief_and_say_little() {
    let (_, b) = pair().await;
    b.serve_guests(JOIN, echo());
    let mut guest = Raw::greet(&b, 0).await;
    guest.send(frame::Kind::Request, JOIN, b"short").await;
    assert_eq!(guest.next().await, Some((frame::Kind::Answer, Bytes::from_static(b"short"))));
    guest.send(frame::Kind::Request, JOIN, &vec![0; BUS_GUEST_FRAME_MAX_BYTES + 1]).await;
    assert_eq!(guest.next().await, None);
    let mut guests = Vec::new();
    for _ in 0..=BUS_GUESTS_MAX {
        guests.push(Raw::greet(&b, 0).await);
    }
    let mut last = guests.pop().expect("there are some");
    last.send(frame::Kind::Ping, 0, b"").await;
    assert_eq!(last.next().await, Some((frame::Kind::Pong, Bytes::new())));
    assert_eq!(guests[0].next().await, None, "the first had to go");
}

#[tokio::test]
async fn only_who_knows_the_secret_is_let_in() {
    let secret = || Secrets::new(["secret"]);
    let b = start(2, 7, None, secret()).await;
    b.serve(ECHO, echo());
    for (secrets, is_let_in) in [(secret(), true), (Secrets::new(["another"]), false), (Secrets::default(), false)] {
        let a = start(1, 7, None, secrets).await;
        a.set_address(NodeId(2), &b.local_address().to_string());
        let answer = ask(&a, ECHO, b"x").await;
        assert_eq!(answer.is_ok(), is_let_in, "{answer:?}");
        assert!(is_let_in || matches!(&answer, Err(BusError::Stranger(why)) if why.contains("cluster-secret")));
    }
}

#[tokio::test]
async fn a_peer_that_comes_back_is_dialled_again() {
    let (a, b) = pair().await;
    assert!(!a.is_out_of_reach(NodeId(2)), "nobody has tried");
    assert!(ask(&a, ECHO, b"1").await.is_ok() && !a.is_out_of_reach(NodeId(2)));
    let address = b.local_address();
    b.shutdown();
    drop(b);
    assert!(ask(&a, ECHO, b"2").await.is_err());
    assert!(ask(&a, ECHO, b"3").await.is_err() && a.is_out_of_reach(NodeId(2)));
    let listener = TcpListener::bind(address).await.expect("the port is free again");
    let (listener, secrets) = (listener.into(), Secrets::default());
    let again =
        Bus::start(BusOptions { node: NodeId(2), listener, cluster: 7, tls: None, secrets, may_be_outdated: false })
            .expect("starts");
    again.serve(ECHO, echo());
    let deadline = tokio::time::Instant::now() + SOON;
    while ask(&a, ECHO, b"4").await.is_err() {
        assert!(tokio::time::Instant::now() < deadline, "it never came back");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Replaces node 2 with a peer that completes the handshake and then only reads.
async fn silence_node_2(a: &Bus) {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    a.override_address(NodeId(2), Some(silent.local_addr().expect("bound").to_string()));
    tokio::spawn(async move {
        let (stream, _) = silent.accept().await.expect("accepts");
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = FrameReader::new(reader, GREETING_MAX_BYTES);
        let own = Own {
            cluster: 7,
            node: NodeId(2),
            secrets: &Secrets::default(),
            binding: Binding::default(),
            may_be_outdated: false,
        };
        greeting::answer(&mut reader, &mut writer, &own).await.expect("they greet");
        while let Ok(Some(_)) = reader.next(|_| {}, |_| true).await {}
    });
}

#[tokio::test]
async fn a_peer_that_is_silent_is_given_up() {
    let (a, _b) = pair().await;
    silence_node_2(&a).await;
    assert_eq!(ask(&a, ECHO, b"?").await, Err(BusError::Disconnected));
    a.override_address(NodeId(2), None);
    assert!(ask(&a, ECHO, b"!").await.is_ok());
}

#[tokio::test]
async fn a_silent_peer_is_given_up_also_when_nobody_waits_for_long() {
    let (a, _b) = pair().await;
    silence_node_2(&a).await;
    let deadline = tokio::time::Instant::now() + 2 * SOON;
    // Repeat calls with a short timeout, as elections do. They must still lead to a reconnect, so that they succeed
    // after a partition heals.
    let brief = Duration::from_millis(100);
    while a.call(&NodeId(2).into(), Class::Raft, ECHO, 0, Bytes::new(), brief).await == Err(BusError::Timeout) {
        assert!(tokio::time::Instant::now() < deadline, "the connection is kept");
    }
}

#[tokio::test]
async fn a_slow_service_is_not_taken_for_a_dead_peer() {
    let (a, b) = pair().await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    b.serve(
        SLOW,
        Arc::new(move |_| {
            counted.fetch_add(1, Relaxed);
            Box::pin(async {
                tokio::time::sleep(Duration::from_millis(1600)).await;
                Ok(Body::default())
            })
        }),
    );
    assert_eq!(ask(&a, SLOW, b"").await, Ok(Bytes::new()));
    assert_eq!(calls.load(Relaxed), 1);
    let hasty = a.call(&NodeId(2).into(), Class::Raft, SLOW, 0, Bytes::new(), Duration::from_millis(20)).await;
    assert_eq!(hasty, Err(BusError::Timeout));
}

/// The peer reads no pings while its limit on requests in flight is reached.
#[tokio::test]
async fn a_peer_that_is_asked_too_much_is_not_taken_for_dead() {
    let (guest, b) = (bus(0, 0).await, bus(2, 7).await);
    let wait = || async {
        tokio::time::sleep(Duration::from_millis(1600)).await;
        Ok(Body::default())
    };
    b.serve_guests(SLOW, Arc::new(move |_| Box::pin(wait())));
    let to = Target::Address(b.local_address().to_string());
    let call = |_| guest.call(&to, Class::Raft, SLOW, 0, Bytes::new(), 5 * SOON);
    let calls = (0..=crate::limits::BUS_GUEST_REQUESTS_IN_FLIGHT_MAX).map(call);
    let answers = futures_util::future::join_all(calls).await;
    assert_eq!(answers.iter().filter(|answer| answer.is_err()).count(), 0);
}

#[tokio::test]
async fn waiting_requests_leave_room_for_others() {
    const WAITING: usize = 2 * BUS_REQUESTS_IN_FLIGHT_MAX + 10;
    let (a, b) = pair().await;
    // No request completes until all have started.
    let all_have_begun = Arc::new(tokio::sync::Barrier::new(WAITING));
    b.serve(
        SLOW,
        Arc::new(move |_| {
            let all_have_begun = Arc::clone(&all_have_begun);
            Box::pin(async move {
                all_have_begun.wait().await;
                Ok(Body::default())
            })
        }),
    );
    let to = NodeId(2).into();
    let calls = (0..WAITING).map(|_| a.call(&to, Class::Raft, SLOW, 0, Bytes::new(), 5 * SOON));
    let answers = futures_util::future::join_all(calls).await;
    assert_eq!(answers.iter().filter(|answer| answer.is_err()).count(), 0);
}

struct Authority {
    key: rcgen::KeyPair,
    dir: tempfile::TempDir,
}

impl Authority {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).expect("signed");
        std::fs::write(dir.path().join("authority"), certificate.pem()).expect("written");
        Self { key, dir }
    }

    /// Issues a node certificate from this CA. The node trusts `trusted`, which may be a different CA.
    fn sign(&self, trusted: &Authority) -> Result<Tls, TlsError> {
        let key = rcgen::KeyPair::generate().expect("a key");
        let params = rcgen::CertificateParams::new(vec!["a node".to_owned()]).expect("parameters");
        let mut authority = rcgen::CertificateParams::default();
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let issuer = rcgen::Issuer::from_params(&authority, &self.key);
        let certificate = params.signed_by(&key, &issuer).expect("signed");
        std::fs::write(self.dir.path().join("certificate"), certificate.pem()).expect("written");
        std::fs::write(self.dir.path().join("key"), key.serialize_pem()).expect("written");
        let at = |name| self.dir.path().join(name);
        Tls::load(&at("certificate"), &at("key"), &trusted.dir.path().join("authority"))
    }
}

async fn bus_with(node: u64, tls: Option<Tls>) -> Arc<Bus> {
    let bus = start(node, 7, tls, Secrets::new(["with TLS as well"])).await;
    bus.serve(ECHO, echo());
    bus
}

#[tokio::test]
async fn with_tls_only_certificates_of_the_authority_are_let_in() {
    let (ours, other) = (Authority::new(), Authority::new());
    let ask_from = async |tls: Option<Tls>, payload: Bytes| {
        let b = bus_with(2, Some(ours.sign(&ours).expect("usable"))).await;
        let a = bus_with(1, tls).await;
        a.set_address(NodeId(2), &b.local_address().to_string());
        a.call(&NodeId(2).into(), Class::Raft, ECHO, 5, payload, SOON).await
    };
    let large = Bytes::from(vec![3; 3_000_000]);
    let answer = ask_from(Some(ours.sign(&ours).expect("usable")), large.clone()).await;
    assert!(answer == Ok(large), "a member is let in");
    let why = |answer: Result<Bytes, BusError>| answer.expect_err("refused").to_string();
    let small = Bytes::from_static(b"x");
    // Each must fail: no TLS, a certificate from an unknown CA, and a dialler that does not trust the listener's CA.
    let plain = why(ask_from(None, small.clone()).await);
    let unknown_ca = why(ask_from(Some(other.sign(&ours).expect("usable")), small.clone()).await);
    let untrusted = why(ask_from(Some(ours.sign(&other).expect("usable")), small).await);
    // Accept either error: which one occurs depends on the bytes that arrive before the connection closes.
    let is_closed = |text: &str| text.contains("invalid handshake") || text.contains("cannot connect");
    assert!(is_closed(&plain) && is_closed(&unknown_ca), "{plain}; {unknown_ca}");
    assert!(untrusted.contains("invalid peer certificate"), "{untrusted}");
}

#[test]
fn tls_files_that_cannot_be_used_are_named() {
    let authority = Authority::new();
    authority.sign(&authority).expect("usable");
    let at = |name: &str| authority.dir.path().join(name);
    let load = |certificate: &str, key: &str, root: &str| {
        Tls::load(&at(certificate), &at(key), &at(root)).err().expect("refused").to_string()
    };
    assert!(load("absent", "key", "authority").starts_with("tls-cert-file /"));
    assert!(load("certificate", "certificate", "authority").starts_with("tls-key-file /"));
    assert!(load("certificate", "key", "key").contains("contains no certificate"));
    std::fs::write(at("other-key"), rcgen::KeyPair::generate().expect("a key").serialize_pem()).expect("written");
    assert!(load("certificate", "other-key", "authority").contains("cannot be used together"));
}

#[tokio::test]
async fn a_peer_is_not_blamed_for_a_long_command_on_the_forwarding_thread() {
    let (a, b) = pair().await;
    let workers = crate::runtime::start_threads("worker", 1).expect("starts");
    a.forward_on(workers.handle().clone());
    let answer_later = || async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        Ok(Body::default())
    };
    b.serve(SLOW, Arc::new(move |_| Box::pin(answer_later())));
    let forward = move |bus: &Bus| {
        bus.start_call(&NodeId(2).into(), Class::Forward, SLOW, 0, Body::default(), Urgency::Now).expect("queued")
    };
    assert_eq!(forward(&a).await, Ok(Bytes::new()));
    assert_eq!(workers.metrics().num_alive_tasks(), 1, "the connection is served there");
    let answer = workers.spawn(async move {
        let call = forward(&a);
        std::thread::sleep(Duration::from_millis(1100));
        call.await
    });
    let answer = answer.await.expect("no panic");
    workers.shutdown_background();
    assert_eq!(answer, Ok(Bytes::new()));
}

#[tokio::test]
async fn a_node_whose_workers_are_held_up_is_not_taken_for_dead() {
    let (a, b) = pair().await;
    let workers = crate::runtime::start_threads("worker", 1).expect("starts");
    b.forward_on(workers.handle().clone());
    let name_thread = || Ok(Body::from(std::thread::current().name().unwrap_or_default().as_bytes().to_vec()));
    b.serve(SLOW, Arc::new(move |_| Box::pin(std::future::ready(name_thread()))));
    let forward =
        || a.start_call(&NodeId(2).into(), Class::Forward, SLOW, 0, Body::default(), Urgency::Now).expect("queued");
    a.call(&NodeId(2).into(), Class::Raft, SLOW, 0, Body::default(), Duration::from_secs(10)).await.expect("answered");
    let (begun, has_begun) = tokio::sync::oneshot::channel::<()>();
    workers.spawn(async move {
        drop(begun);
        std::thread::sleep(Duration::from_millis(1600));
    });
    drop(has_begun.await);
    let answer = forward().await;
    workers.shutdown_background();
    assert_eq!(answer, Ok(Bytes::from("worker")));
}
