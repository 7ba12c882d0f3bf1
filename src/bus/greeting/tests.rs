//! Handshakes over an in-memory stream, including with a peer that violates the protocol.

use tokio::io::{DuplexStream, ReadHalf, WriteHalf, duplex, split};

use super::*;

const CLUSTER: u128 = 0x1234_5678_9abc_def0_0fed_cba9_8765_4321;

type Ends = (FrameReader<ReadHalf<DuplexStream>>, WriteHalf<DuplexStream>);

fn ends(stream: DuplexStream) -> Ends {
    let (reader, writer) = split(stream);
    (FrameReader::new(reader, GREETING_MAX_BYTES), writer)
}

fn own(node: u64, cluster: u128, secrets: &Secrets) -> Own<'_> {
    Own { cluster, node: NodeId(node), secrets, binding: Binding::default(), may_be_outdated: false }
}

/// Runs a handshake, and returns the results of the dialling side and the listener.
async fn meet(dials: &Own<'_>, is_dialled: &Own<'_>) -> [Result<Peer, String>; 2] {
    let (a, b) = duplex(GREETING_MAX_BYTES);
    let (mut a, mut b) = (ends(a), ends(b));
    let (dialled, was_dialled) =
        tokio::join!(greet(&mut a.0, &mut a.1, dials, Class::Bulk), answer(&mut b.0, &mut b.1, is_dialled));
    [dialled, was_dialled].map(|met| met.map_err(|error| error.to_string()))
}

#[tokio::test]
async fn members_are_recognised_and_others_are_guests_or_rejected() {
    let none = Secrets::default();
    let newest_level = Level::newest();
    let peer = |node, is_member| Ok(Peer { node: NodeId(node), class: Class::Bulk, is_member, newest_level });
    let met = async |a: (u64, u128), b: (u64, u128)| meet(&own(a.0, a.1, &none), &own(b.0, b.1, &none)).await;
    assert_eq!(met((1, 7), (2, 7)).await, [peer(2, true), peer(1, true)]);
    for clusters in [(0, 7), (7, 0), (0, 0)] {
        assert_eq!(met((1, clusters.0), (2, clusters.1)).await, [peer(2, false), peer(1, false)]);
    }
    for (pair, why) in
        [(((1, 7), (2, 8)), "different clusters"), (((1, 7), (1, 7)), "copy of the other's data directory")]
    {
        for side in met(pair.0, pair.1).await {
            let text = side.expect_err("refused");
            assert!(text.contains(why), "{text}");
        }
    }
}

#[tokio::test]
async fn nodes_talk_when_they_have_a_secret_in_common() {
    let secrets = |texts: &[&'static str]| Secrets::new(texts.iter().copied());
    for (ours, theirs, refusal) in [
        (vec!["new"], vec!["new"], None),
        // During a rolling rotation of the secret.
        (vec!["old"], vec!["new", "old"], None),
        (vec!["new", "old"], vec!["old"], None),
        (vec!["new", "old"], vec!["new"], None),
        (vec!["old"], vec!["new"], Some(OTHER_SECRET)),
        (vec!["old"], vec![], Some(NO_SECRET)),
        (vec![], vec!["new", "old"], Some(NO_SECRET)),
    ] {
        let (a, b) = (secrets(&ours), secrets(&theirs));
        for cluster in [7, 0] {
            let met = meet(&own(1, 7, &a), &own(2, cluster, &b)).await;
            for side in met {
                assert_eq!(side.err().as_deref(), refusal, "{ours:?} {theirs:?}");
            }
        }
    }
}

#[tokio::test]
async fn what_is_proven_is_bound_to_the_tls_session() {
    let secrets = Secrets::new(["secret"]);
    let other = Own { binding: [1; 32], ..own(2, 7, &secrets) };
    let [dialled, was_dialled] = meet(&own(1, 7, &secrets), &other).await;
    assert_eq!((dialled.is_err(), was_dialled.is_err()), (true, true));
}

/// Sends fixed payloads to a listener. Returns its responses up to any refusal, and its result.
async fn recite(payloads: &[Vec<u8>], is_dialled: &Own<'_>) -> (Vec<Bytes>, Result<Peer, GreetingError>) {
    let (a, b) = duplex(GREETING_MAX_BYTES);
    let (mut a, mut b) = (ends(a), ends(b));
    // Moves the stream in, so that it is closed after the last payload.
    let speak = async move {
        let mut heard = Vec::new();
        for payload in payloads {
            send(&mut a.1, Kind::Hello, payload.clone()).await.expect("sent");
            let Ok(said) = receive(&mut a.0, Side::Dialled).await else { break };
            heard.push(said);
        }
        heard
    };
    tokio::join!(speak, answer(&mut b.0, &mut b.1, is_dialled))
}

#[tokio::test]
async fn a_greeting_that_was_overheard_is_good_for_nothing() {
    let secrets = Secrets::new(["secret"]);
    let (node, other) = (own(1, CLUSTER, &secrets), own(2, CLUSTER, &secrets));
    let opening = Opening::new(0).expect("random").encode();
    // Build a valid introduction for one of node 2's openings, and replay it on a new connection.
    let mut said = Transcript::new(&Binding::default());
    said.add(&opening);
    let (heard, _) = recite(std::slice::from_ref(&opening), &other).await;
    said.add(&heard[0]);
    let prove = |proven: &[u8]| secrets.prove(&said.with(Side::Dialled, proven));
    let introduction = Introduction::encode(CLUSTER, NodeId(1), prove);
    let (_, replayed) = recite(&[opening.clone(), introduction.clone()], &other).await;
    assert_eq!(replayed.expect_err("another nonce").to_string(), OTHER_SECRET);
    // A listener that echoes what the connecting node sends.
    let (a, b) = duplex(GREETING_MAX_BYTES);
    let (mut a, mut b) = (ends(a), ends(b));
    let mirror = async {
        while let Ok(said) = receive(&mut b.0, Side::Dialled).await {
            send(&mut b.1, Kind::Hello, said.to_vec()).await.expect("sent");
        }
    };
    let met = tokio::select! {
        met = greet(&mut a.0, &mut a.1, &node, Class::Raft) => met,
        () = mirror => panic!("it hangs up first"),
    };
    assert_eq!(met.expect_err("it is its own proof").to_string(), OTHER_SECRET);
}

#[tokio::test]
async fn outsiders_do_not_learn_the_cluster_id() {
    let tells = |heard: &[Bytes]| heard.iter().any(|said| said.windows(16).any(|part| part == CLUSTER.to_le_bytes()));
    let (none, secrets) = (Secrets::default(), Secrets::new(["secret"]));
    let opening = Opening::new(0).expect("random").encode();
    for (cluster, proofs) in [(0, vec![]), (1, vec![]), (CLUSTER, vec![[0; PROOF_BYTES]])] {
        let words = [opening.clone(), Introduction::encode(cluster, NodeId(9), |_| proofs)];
        for own in [own(1, CLUSTER, &secrets), own(1, CLUSTER, &none)] {
            let (heard, met) = recite(&words, &own).await;
            assert!(!tells(&heard) && !met.is_ok_and(|peer| peer.is_member));
        }
    }
}

#[tokio::test]
async fn newer_builds_are_understood_as_far_as_they_want_to_be() {
    let none = Secrets::default();
    let newer =
        |in_force| Opening { levels: Level(in_force)..=Level(99), ..Opening::new(200).expect("random") }.encode();
    let introduction = Introduction::encode(7, NodeId(1), |_| Vec::new());
    // Newer builds may append fields to each payload.
    let words = [newer(1), introduction].map(|said| [&said[..], b"and more"].concat());
    let (_, met) = recite(&words, &own(2, 7, &none)).await;
    assert_eq!(
        met.expect("they have a level in common"),
        Peer { node: NodeId(1), class: Class::Other, is_member: true, newest_level: Level(99) }
    );
    let (heard, met) = recite(&[newer(98)], &own(2, 7, &none)).await;
    let why = met.expect_err("none in common").to_string();
    assert!(
        heard.is_empty()
            && why.contains("works at feature level 98")
            && why.contains(&format!("up to {}", Level::newest())),
        "{why}"
    );
}

#[tokio::test]
async fn nodes_from_before_the_last_release_are_rejected() {
    let none = Secrets::default();
    for (in_force, newest, may_be_outdated, is_admitted) in [
        (7, 7, false, false),
        (1, 5, false, false),
        (7, 8, true, false),
        (8, 8, true, true),
        // The peer has just started, and has not read its metadata.
        (1, 8, false, true),
    ] {
        let opening = Opening { levels: Level(in_force)..=Level(newest), ..Opening::new(0).expect("random") };
        let words = [opening.encode(), Introduction::encode(7, NodeId(1), |_| Vec::new())];
        let (_, met) = recite(&words, &Own { may_be_outdated, ..own(2, 7, &none) }).await;
        let refusal = met.err().map(|why| why.to_string().contains(UPGRADE_ADVICE));
        assert_eq!(refusal, (!is_admitted).then_some(true), "{in_force} to {newest}");
    }
}

#[test]
fn cuts_are_errors() {
    let opening = Opening::new(2).expect("random");
    let bytes = opening.encode();
    assert_eq!(Opening::decode(&bytes), Ok(opening));
    let introduction = Introduction::encode(7, NodeId(1), |_| vec![[1; PROOF_BYTES]; 2]);
    assert!(Introduction::decode(&introduction).is_ok());
    assert!((0..bytes.len()).all(|cut| Opening::decode(&bytes[..cut]).is_err()));
    assert!((0..introduction.len()).all(|cut| Introduction::decode(&introduction[..cut]).is_err()));
    assert!(Opening::decode(&[b'K'; 64]).is_err());
}
