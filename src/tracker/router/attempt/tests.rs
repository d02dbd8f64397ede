use super::*;

const TIMEOUT: Duration = Duration::from_millis(250);
const WALL_MILLIS: u64 = 1_700_000_000_000;
const ANSWER: Option<Verdict> = Some(Verdict::Answer { hedge_has_won: None });

/// Returns a batch of two announces, and its first attempt, which has been sent to the node `a`.
fn batch() -> (Attempts, AttemptId) {
    let announces = [(Event::Started, HlcTime::from_millis(WALL_MILLIS), Source::Primary); 2];
    let mut attempts =
        Attempts::new("a".into(), announces.into_iter(), Budget::new(TIMEOUT, Uptime::ZERO), Uptime::ZERO);
    let first = poll(&mut attempts, 0).unwrap();
    assert_eq!((first.holder.as_str(), first.timeout), ("a", Some(TIMEOUT)));
    (attempts, first.id)
}

fn poll(attempts: &mut Attempts, millis: u64) -> Option<Transmit> {
    let link = Path::Link { allowance: Duration::ZERO, hedge_delay: Duration::from_millis(10) };
    attempts.poll_transmit(Uptime::from_millis(millis), |holder| {
        Some(if holder.as_str() == "me" { Path::Local } else { link })
    })
}

fn reply(attempts: &mut Attempts, id: AttemptId, position: u16, write: Write) -> Option<Verdict> {
    let now = Now { uptime: Uptime::from_millis(1), wall_millis: WALL_MILLIS + 1 };
    attempts.handle_reply(id, position, write, &AnnounceClock::default(), now).map(|(_, verdict)| verdict)
}

/// The holders are `a`, `b`, `c` and this node, in that order.
fn next(_: usize, tried: &[NodeId]) -> Option<Holder> {
    ["a", "b", "c", "me"].get(tried.len()).map(|holder| (NodeId::from(*holder), Source::Replica))
}

fn slots(attempts: &Attempts, id: AttemptId) -> Vec<usize> {
    attempts.waiting(id).map(|entry| entry.slot).collect()
}

#[test]
fn each_announce_is_answered_once() {
    let (mut attempts, first) = batch();
    assert_eq!(
        [1, 1, 2, 0].map(|position| reply(&mut attempts, first, position, Write::Skipped)),
        [ANSWER, None, None, ANSWER]
    );
    assert_eq!(attempts.handle_end(first, next), []);
    assert!(!attempts.has_output());
}

#[test]
fn only_unanswered_announces_are_retried() {
    let (mut attempts, first) = batch();
    reply(&mut attempts, first, 0, Write::Skipped);
    attempts.handle_end(first, next);
    let retry = poll(&mut attempts, 1).unwrap();
    assert_eq!((retry.kind, retry.holder.as_str(), slots(&attempts, retry.id)), (Kind::Retry(first), "b", vec![1]));
    assert_eq!(reply(&mut attempts, first, 1, Write::Skipped), None, "an attempt that has ended answers nothing");
    assert_eq!(reply(&mut attempts, retry.id, 0, Write::Skipped), ANSWER);
}

#[test]
fn first_reply_wins_a_hedge() {
    let (mut attempts, first) = batch();
    assert_eq!(attempts.handle_overdue(first, next).len(), 2);
    let hedge = poll(&mut attempts, 10).unwrap().id;
    assert_eq!(poll(&mut attempts, 10), None, "one request takes both");
    let won = |has_won| Some(Verdict::Answer { hedge_has_won: Some(has_won) });
    let replies = [(hedge, 0), (first, 0), (first, 1), (hedge, 1)];
    assert_eq!(
        replies.map(|(id, at)| reply(&mut attempts, id, at, Write::Skipped)),
        [won(true), None, won(false), None]
    );
}

#[test]
fn hedged_announce_is_abandoned_only_with_its_last_attempt() {
    let (mut attempts, first) = batch();
    attempts.handle_overdue(first, next);
    let hedge = poll(&mut attempts, 10).unwrap().id;
    attempts.handle_end(first, next);
    assert!(!attempts.has_output(), "the next holder has been asked already");
    attempts.handle_end(hedge, |_, _| None);
    assert_eq!(attempts.poll_abandoned(), [0, 1]);
}

#[test]
fn hedge_is_not_sent_for_what_was_answered_meanwhile() {
    let (mut attempts, first) = batch();
    attempts.handle_overdue(first, next);
    reply(&mut attempts, first, 0, Write::Skipped);
    let hedge = poll(&mut attempts, 10).unwrap().id;
    assert_eq!(slots(&attempts, hedge), [1]);
    assert!(reply(&mut attempts, hedge, 0, Write::Skipped).is_some());
}

#[test]
fn only_this_node_is_asked_after_two_timeouts() {
    for (third, abandoned) in [("c", vec![0, 1]), ("me", vec![])] {
        let (mut attempts, first) = batch();
        attempts.handle_end(first, next);
        let second = poll(&mut attempts, 250).unwrap().id;
        attempts.handle_end(second, |_, _| Some((third.into(), Source::Replica)));
        assert_eq!(poll(&mut attempts, 500).is_some(), abandoned.is_empty());
        assert_eq!(attempts.poll_abandoned(), abandoned);
    }
}

#[test]
fn record_from_a_fast_clock_is_overwritten_at_most_twice() {
    let (mut attempts, mut id) = batch();
    for ahead in [1000, 2000] {
        let known = HlcTime::from_millis(WALL_MILLIS + ahead);
        assert_eq!(reply(&mut attempts, id, 0, Write::Superseded(known)), Some(Verdict::Rewrite));
        let again = poll(&mut attempts, 1).unwrap();
        assert!(again.holder.as_str() == "a" && attempts.time(0) > known);
        id = again.id;
    }
    assert_eq!(reply(&mut attempts, id, 0, Write::Superseded(HlcTime::from_millis(WALL_MILLIS + 3000))), ANSWER);
}

#[test]
fn record_of_a_later_announce_stays() {
    let (mut attempts, first) = batch();
    assert_eq!(reply(&mut attempts, first, 0, Write::Superseded(HlcTime::from_millis(WALL_MILLIS + 1))), ANSWER);
}
