//! Frame encoding tests.

use proptest::prelude::*;
use serde_bytes::ByteBuf;
use tidings_common::frozen::Format;
use tidings_common::identity::Label;
use tidings_swarm::Partition;

use super::*;
use crate::link::testing::rpc_format;
use crate::rpc::{
    PullReply, PullRequest, ReplicationReply, ReplicationRequest, Selection, TrackerReply, TrackerRequest,
};

const LIMIT: usize = 1 << 20;

fn hello() -> Hello {
    Hello {
        cluster: "tracker".into(),
        node: "a".into(),
        region: "eu".into(),
        incarnation: 1_700_000_000_000,
        versions: [1, 2],
        partitions: 256,
        replicas: 2,
        peer_ttl: 2400,
        secret: 0xfedc_ba98_7654_3210,
        label: Label::default(),
    }
}

fn parse_all(mut bytes: &[u8]) -> Vec<Frame<'_>> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        let Ok(Parsed::Frame(frame, used)) = parse(bytes, LIMIT) else { panic!("{}", bytes.escape_ascii()) };
        frames.push(frame);
        bytes = &bytes[used..];
    }
    frames
}

/// These frames precede the negotiation, so they must be the same in all versions.
#[test]
fn frozen_handshake() {
    let opening = Opening { hello: hello(), class: Class::Bulk, index: 3, target: "b".into(), target_incarnation: 7 };
    let mut bytes = Vec::new();
    write_hello(&mut bytes, &opening, LIMIT).unwrap();
    write_welcome(&mut bytes, &Welcome { hello: hello(), version: 2 }, LIMIT).unwrap();
    write_refuse(&mut bytes, "no", LIMIT).unwrap();
    Format::new("rpc", 4u16).assert_unchanged("handshake.bin", &bytes);
    let [Frame::Hello(body), Frame::Welcome(_), Frame::Refuse("no")] = parse_all(&bytes)[..] else { panic!() };
    assert_eq!(decode(body), Ok(opening));
}

#[test]
fn frozen_frames() {
    let context = TraceContext::from_bytes(b"0123456789abcdef01234567\x01").unwrap();
    let request = TrackerRequest::Announces(ByteBuf::from("xy"));
    let mut bytes = Vec::new();
    write_ping(&mut bytes, 0x0102);
    write_pong(&mut bytes, 3);
    write_request(&mut bytes, 4, 5, &request, &[], LIMIT).unwrap();
    write_request(&mut bytes, 4, 5, &request, &[(0x0102, context)], LIMIT).unwrap();
    write_reply(&mut bytes, 6, false, &ReplicationReply::Done, LIMIT).unwrap();
    write_reply(&mut bytes, 6, true, &ReplicationReply::Done, LIMIT).unwrap();
    write_reject(&mut bytes, 7, RejectReason::NotHeld);
    rpc_format().assert_unchanged("frames.bin", &bytes);
    for sample in rpc_format().samples("frames.bin") {
        assert_eq!(parse_all(&sample.bytes), parse_all(&bytes));
    }
}

#[test]
fn trace_contexts_are_an_optional_trailer() {
    let contexts: Vec<_> = [b"0123456789abcdef01234567\x01", b"fedcba987654321076543210\x01"]
        .into_iter()
        .map(|bytes| TraceContext::from_bytes(bytes).unwrap())
        .collect();
    let traces = [(0, contexts[0]), (0x0102, contexts[1])];
    let request = TrackerRequest::Announces(ByteBuf::from("xy"));
    let mut bytes = Vec::new();
    write_request(&mut bytes, 4, 5, &request, &traces, LIMIT).unwrap();
    let golden = [
        b"\0\0\0\x5a\x04\x02\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\x01\x81\xa9Announces\xc4\x02xy".as_slice(),
        b"\0\x000123456789abcdef01234567\x01\x01\x02fedcba987654321076543210\x01\0\x02",
    ]
    .concat();
    assert_eq!(bytes, golden, "{}", bytes.escape_ascii());
    let Ok(Parsed::Frame(Frame::Request { body, traces: read, .. }, _)) = parse(&bytes, LIMIT) else { panic!() };
    assert_eq!((decode::<TrackerRequest>(body), super::traces(read)), (Ok(request.clone()), traces.to_vec()));

    // A reader that ignores the flag decodes the same request.
    bytes[5] = 0;
    let Ok(Parsed::Frame(Frame::Request { body, traces: [], .. }, _)) = parse(&bytes, LIMIT) else { panic!() };
    assert!(body.ends_with(b"\0\x02"));
    assert_eq!(decode::<TrackerRequest>(body), Ok(request));
}

#[test]
fn rejects_malformed_trace_contexts() {
    let request = ReplicationRequest::Compare;
    let mut bytes = Vec::new();
    write_request(&mut bytes, 4, 5, &request, &[], LIMIT).unwrap();
    bytes[5] = 2;
    // The last two bytes of the message, read as a count, exceed the frame.
    assert_eq!(parse(&bytes, LIMIT), Err(FrameError::Body));
    assert_eq!(super::traces(&[0; 27 * 3 + 5]), vec![], "all-zero contexts are invalid");
}

/// A later version may add fields to the opening and to all other messages.
#[test]
fn skips_unknown_fields() {
    #[derive(Serialize)]
    struct Later {
        colour: &'static str,
        hello: Hello,
        class: Class,
        index: u8,
        target: &'static str,
        target_incarnation: u64,
        nested: Vec<Vec<u8>>,
    }
    let later = Later {
        colour: "red",
        hello: hello(),
        class: Class::Request,
        index: 0,
        target: "b",
        target_incarnation: 1,
        nested: vec![vec![1]],
    };
    let opening: Opening = decode(&rmp_serde::to_vec_named(&later).unwrap()).unwrap();
    assert_eq!((opening.hello, opening.target), (hello(), "b".to_owned()));
}

#[test]
fn enforces_size_and_depth_limits() {
    let mut bytes = vec![1, 2, 3];
    let request = TrackerRequest::Announces(ByteBuf::from(vec![0; 100]));
    assert_eq!(write_request(&mut bytes, 1, 1, &request, &[], 100), Err(FrameError::TooLong(100)));
    assert_eq!(bytes, [1, 2, 3]);
    // The length prefix is enough to reject a frame.
    assert_eq!(parse(&[0xff; 4], LIMIT), Err(FrameError::TooLong(LIMIT)));
    assert_eq!(parse(&[0, 0, 0, 9], LIMIT), Err(FrameError::TooShort));
    assert_eq!(parse(&[0, 0, 0], LIMIT), Ok(Parsed::Need(4)));
    assert_eq!(parse(&[0, 0, 1, 0], LIMIT), Ok(Parsed::Need(260)));
    // Declared lengths that exceed the input.
    assert_eq!(decode::<TrackerReply>(b"\x81\xa6Counts\xdc\x01\x00"), Err(FrameError::Body));
    assert_eq!(decode::<TrackerRequest>(b"\x81\xa9Announces\xc5\x01\x00"), Err(FrameError::Body));
    let nested = |depth| decode::<serde::de::IgnoredAny>(&[vec![0x91; depth], vec![0]].concat()).map(drop);
    assert_eq!([nested(MAX_DEPTH / 2), nested(MAX_DEPTH * 2)], [Ok(()), Err(FrameError::Body)]);
}

fn bytes() -> impl Strategy<Value = ByteBuf> {
    prop::collection::vec(any::<u8>(), 0..300).prop_map(ByteBuf::from)
}

fn tracker_request() -> impl Strategy<Value = TrackerRequest> {
    prop_oneof![
        bytes().prop_map(TrackerRequest::Announces),
        bytes().prop_map(|info_hashes| TrackerRequest::Scrape { info_hashes }),
    ]
}

fn replication_request() -> impl Strategy<Value = ReplicationRequest> {
    prop_oneof![
        (any::<bool>(), any::<u32>(), bytes()).prop_map(|(forward, waited, records)| ReplicationRequest::Deltas {
            forward,
            waited,
            records
        }),
        (any::<u16>(), any::<[u64; 2]>()).prop_map(|(partition, window)| {
            ReplicationRequest::Pull(Partition(partition), PullRequest::Digest(vec![window.into()]))
        }),
        bytes().prop_map(|cursor| {
            ReplicationRequest::Pull(Partition(1), PullRequest::Fetch { selection: Selection::all(), cursor })
        }),
    ]
}

fn tracker_reply() -> impl Strategy<Value = TrackerReply> {
    prop_oneof![
        bytes().prop_map(TrackerReply::Announces),
        prop::collection::vec(any::<[u32; 4]>(), 0..9).prop_map(TrackerReply::Counts),
    ]
}

fn replication_reply() -> impl Strategy<Value = ReplicationReply> {
    prop_oneof![
        Just(ReplicationReply::Done),
        (bytes(), bytes(), any::<bool>()).prop_map(|(records, next, backlogged)| {
            ReplicationReply::Pull { reply: PullReply::Chunk { records, next }, backlogged }
        }),
    ]
}

fn assert_round_trip<R>(request: R, reply: R::Reply, (id, incarnation, last): (u64, u64, bool))
where
    R: crate::rpc::Request<Reply: std::fmt::Debug + PartialEq> + std::fmt::Debug + PartialEq,
{
    let mut bytes = Vec::new();
    write_request(&mut bytes, id, incarnation, &request, &[], LIMIT).unwrap();
    write_reply(&mut bytes, id, last, &reply, LIMIT).unwrap();
    let Ok(Parsed::Frame(frame @ Frame::Request { body, .. }, used)) = parse(&bytes, LIMIT) else { panic!() };
    assert_eq!(frame, Frame::Request { id, incarnation, service: R::SERVICE, body, traces: &[] });
    assert_eq!(decode(body), Ok(request));
    let Ok(Parsed::Frame(frame @ Frame::Reply { body, .. }, rest)) = parse(&bytes[used..], LIMIT) else { panic!() };
    assert_eq!((frame, decode(body), used + rest), (Frame::Reply { id, last, body }, Ok(reply), bytes.len()));
    for cut in 0..used {
        let Ok(Parsed::Need(need)) = parse(&bytes[..cut], LIMIT) else { panic!("a prefix must be incomplete") };
        assert!(need > cut && need <= used);
    }
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn tracker_messages_round_trip(request in tracker_request(), reply in tracker_reply(), header: (u64, u64, bool)) {
        assert_round_trip(request, reply, header);
    }

    #[test]
    fn replication_messages_round_trip(
        request in replication_request(),
        reply in replication_reply(),
        header: (u64, u64, bool),
    ) {
        assert_round_trip(request, reply, header);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(input in prop::collection::vec(any::<u8>(), 0..200), kind in 0u8..10) {
        let _ = parse(&input, LIMIT);
        let length = (input.len() as u32 + 10).to_be_bytes();
        let _ = parse(&[&length[..], &[kind, 1, 0, 0, 0, 0, 0, 0, 0, 1], &input].concat(), LIMIT);
        let _ = (decode::<Opening>(&input), decode::<Welcome>(&input), decode::<RejectReason>(&input));
        let _ = (decode::<TrackerRequest>(&input), decode::<TrackerReply>(&input));
        let _ = (decode::<ReplicationRequest>(&input), decode::<ReplicationReply>(&input));
    }
}
