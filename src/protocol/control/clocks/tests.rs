//! The cluster time that one node derives from given clocks.

use super::*;

const START_MS: u64 = 100_000_000;
/// The earliest time of a node that no majority has answered.
const UNCONFIRMED: i64 = -100_000;

struct Node {
    clocks: Clocks,
    members: usize,
    /// For how long answers are under way.
    delay_ms: u64,
    /// Whether peers give their wall clock as the cluster time.
    are_peers_sure: bool,
}

impl Node {
    fn starting(members: usize) -> Self {
        Self { clocks: Clocks::new(60_000), members, delay_ms: 0, are_peers_sure: false }
    }

    fn running(members: usize) -> Self {
        let mut node = Self::starting(members);
        node.range(0, 0, &vec![0; members - 1]);
        node
    }

    /// The range of times at `second`. It and all clocks are in seconds ahead of the true time.
    fn range(&mut self, second: u64, local: i64, peers: &[i64]) -> (i64, i64) {
        let at = |ms: u64, ahead: i64| Now {
            mono: Mono(ms * 1000),
            wall: Wall((START_MS + ms).saturating_add_signed(ahead * 1000)),
        };
        let now = at(second * 1000, local);
        self.clocks.watch_local_clock(now);
        let answer = |(id, &ahead)| {
            let Now { mono: sent, wall } = at(second * 1000 - self.delay_ms, ahead);
            let (id, clock) = (NodeId(id), ClockBase::of(Now { wall, ..now }));
            let time = self.are_peers_sure.then_some(wall);
            self.clocks.probes.on_answer(id, sent, now.mono, wall, time);
            Heard { id, is_connected: true, clock }
        };
        let heard = (0..).zip(peers).map(answer).collect();
        let members = Members { count: self.members, includes_me: true, heard };
        let clock = self.clocks.compare(now, &members);
        let offset = |wall: Wall| {
            ((wall.0 + 500) / 1000).cast_signed() - (START_MS / 1000 + second).cast_signed()
        };
        (offset(clock.earliest(now)), offset(clock.latest(now)))
    }
}

#[test]
fn a_starting_node_takes_the_median_or_else_believes_every_clock() {
    let range = |peers: &[i64], members| Node::starting(members).range(0, 0, peers);
    assert_eq!(range(&[], 1), (0, 0));
    assert_eq!(range(&[-90, 0], 3), (0, 0));
    assert_eq!(range(&[-90, 200], 3), (0, 0));
    assert_eq!(range(&[2, 2], 3), (2, 2));
    assert_eq!(range(&[-90], 2), (-90, 0));
    assert_eq!(range(&[90], 3), (0, 90));
    assert_eq!(range(&[0, 90, 90], 4), (0, 90));
}

#[test]
fn the_time_is_unknown_only_without_a_majority_or_if_clocks_are_far_apart() {
    let is_unknown = |count, peers_ms: &[u64]| {
        let mut clocks = Clocks::new(60_000);
        let compare = |ms: u64| {
            let now = Now { mono: Mono(ms * 1000), wall: Wall(START_MS + ms) };
            let mut heard = Vec::new();
            for (id, &ahead) in (0..).map(NodeId).zip(peers_ms) {
                let clock = ClockBase::of(now).plus(ahead);
                clocks.probes.on_answer(id, now.mono, now.mono, clock.read(now), None);
                heard.push(Heard { id, is_connected: true, clock });
            }
            clocks.compare(now, &Members { count, includes_me: true, heard })
        };
        [0, 2 * CHECK_MS].map(compare)[1].is_unknown()
    };
    assert!(is_unknown(3, &[1_400]) && is_unknown(3, &[90_000]) && is_unknown(2, &[90_000]));
    assert!(is_unknown(5, &[0]) && is_unknown(4, &[0]));
    assert!(!is_unknown(3, &[400]) && !is_unknown(2, &[300]) && !is_unknown(4, &[0, 9_000, 9_000]));
    assert!(!is_unknown(1, &[]) && !is_unknown(3, &[50]) && !is_unknown(3, &[400, 800]));
}

#[test]
fn a_starting_node_does_not_adopt_a_clock_that_has_been_corrected_since_its_probe() {
    let at = |ms: u64| Now { mono: Mono(ms * 1000), wall: Wall(START_MS + ms) };
    let (id, right) = (NodeId(1), ClockBase::of(at(0)));
    for wrong in [right.plus(700), right.minus(700)] {
        let mut clocks = Clocks::new(60_000);
        let hear = |(ms, clock, is_answer): (u64, ClockBase, bool)| {
            let now = at(ms);
            if is_answer {
                clocks.probes.on_answer(id, now.mono, now.mono, clock.read(now), None);
            }
            let heard = vec![Heard { id, is_connected: true, clock }];
            clocks.compare(now, &Members { count: 3, includes_me: true, heard })
        };
        let messages =
            [(0, wrong, false), (1_500, wrong, true), (1_600, right, false), (2_000, right, true)];
        let [_, _, between, last] = messages.map(hear);
        let now = at(2_000);
        let range = |clock: ExpiryClock| clock.earliest(now)..=clock.latest(now);
        assert!(range(between).contains(&now.wall), "{between:?}");
        assert_eq!(range(last), now.wall..=now.wall);
    }
}

#[test]
fn a_starting_node_does_not_adopt_a_wrong_clock_that_answers_first() {
    let now = Now { mono: Mono(0), wall: Wall(START_MS) };
    let right = ClockBase::of(now);
    let peer = |id, clock| Heard { id: NodeId(id), is_connected: true, clock };
    for wrong in [right.plus(700), right.minus(700)] {
        let mut clocks = Clocks::new(60_000);
        clocks.probes.on_answer(NodeId(1), now.mono, now.mono, wrong.read(now), None);
        let heard = vec![peer(1, wrong), peer(2, right)];
        let members = Members { count: 3, includes_me: true, heard };
        for _ in 0..2 {
            let clock = clocks.compare(now, &members);
            assert_eq!((clock.earliest(now), clock.latest(now)), (now.wall, now.wall));
        }
    }
}

#[test]
fn only_a_majority_moves_the_time() {
    for step in [-9_000, -2, 2, 9_000] {
        let range = |local, peers: &[i64]| Node::running(3).range(1, local, peers);
        assert_eq!([range(step, &[]), range(step, &[0]), range(0, &[step])], [(0, 0); 3]);
        // After a suspension, all clocks are ahead of the monotonic one.
        assert_eq!([range(step, &[step]), range(0, &[step, step])], [(step, step); 2]);
    }
}

#[test]
fn messages_that_were_delayed_by_a_pause_do_not_change_a_ttl() {
    let mut node = Node { delay_ms: 120_000, ..Node::running(3) };
    assert_eq!(node.range(121, 0, &[0, 0]), (0, 0));
}

#[test]
fn slow_answers_start_no_round_of_probes_and_no_dispute() {
    let mut running = Node { delay_ms: 3_000, ..Node::running(5) };
    running.range(5, 0, &[0; 4]);
    assert!(!running.clocks.wants_probe);
    let mut starting = Node { delay_ms: 3_000, ..Node::starting(5) };
    starting.range(5, 0, &[0; 4]);
    assert_eq!(starting.clocks.expiry_clock().fault(), Some(ClockFault::Unconfirmed));
}

#[test]
fn two_cluster_times_may_both_be_right_until_a_majority_decides() {
    let mut node = Node { are_peers_sure: true, ..Node::running(3) };
    assert_eq!([node.range(1, 0, &[90]), node.range(2, 0, &[90, 0])], [(0, 90), (0, 0)]);
}

#[test]
fn a_single_node_expires_nothing_in_a_blip_and_follows_a_lasting_step() {
    let mut node = Node::running(1);
    let clocks = [(1, 90), (4, 90), (5, 0), (20, 90), (30, 90)];
    assert_eq!(
        clocks.map(|(at, local)| node.range(at, local, &[])),
        [(0, 90), (0, 90), (0, 0), (0, 90), (90, 90)]
    );
}

#[test]
fn peers_are_asked_for_their_clocks_until_they_agree() {
    let mut node = Node::running(3);
    for (second, peers) in (1..).zip([[0, 0], [-120, -120], [-120, 120], [0, 0]]) {
        node.range(second, 0, &peers);
        assert_eq!(node.clocks.wants_probe, peers != [0, 0], "{peers:?}");
    }
}

#[test]
fn a_minority_confirms_no_time_even_if_it_agrees_and_is_sure() {
    for (members, peers) in [(4, &[900][..]), (5, &[900]), (7, &[900, 900])] {
        let mut node = Node { are_peers_sure: true, ..Node::starting(members) };
        assert_eq!(node.range(0, 900, peers), (UNCONFIRMED, 900));
    }
    assert_eq!(Node::starting(5).range(0, 900, &[900, 0]), (0, 900));
}

#[test]
fn a_starting_node_takes_a_peers_cluster_time() {
    let mut node = Node { are_peers_sure: true, ..Node::starting(3) };
    assert_eq!(node.range(0, -900, &[0]), (0, 0));
}

#[test]
fn a_starting_node_keeps_its_own_clock_as_the_latest_time_within_max_skew() {
    let start = |local| {
        let mut node = Node { are_peers_sure: true, ..Node::starting(3) };
        let ranges = [node.range(0, local, &[0]), node.range(5, local, &[0])];
        (ranges, node.clocks.expiry_clock().fault(), node.range(6, local, &[0, 0]))
    };
    assert_eq!(start(30), ([(0, 30); 2], None, (0, 0)));
    assert_eq!([start(-30), start(900)], [([(0, 0); 2], None, (0, 0)); 2]);
}

#[test]
fn a_clock_that_creeps_forward_without_a_majority_does_not_take_the_time_along() {
    let mut clocks = Node::running(3).clocks;
    let members = Members { count: 3, includes_me: true, heard: Vec::new() };
    for second in 1..1_000 {
        let now = Now { mono: Mono(second * 1_000_000), wall: Wall(START_MS + second * 1_010) };
        clocks.watch_local_clock(now);
        let lead_ms = clocks.compare(now, &members).earliest(now).0 - (START_MS + second * 1_000);
        assert!(lead_ms <= TOLERANCE_MS, "{lead_ms} ms after {second} s");
    }
}

#[test]
fn slow_answers_do_not_keep_the_earliest_time_ahead_of_clocks_that_have_all_stepped_back() {
    let mut clocks = Node::running(3).clocks;
    // Every clock is now 200 ms behind, and each peer reads its own halfway through a round trip of 300 ms.
    let at = |ms: u64| Now { mono: Mono(ms * 1000), wall: Wall(START_MS + ms - 200) };
    let (sent, read, now) = (at(5_000), at(5_150), at(5_300));
    let answer = |id| {
        clocks.probes.on_answer(id, sent.mono, now.mono, read.wall, None);
        Heard { id, is_connected: true, clock: ClockBase::of(Now { wall: read.wall, ..now }) }
    };
    let heard = [NodeId(0), NodeId(1)].map(answer).into();
    let clock = clocks.compare(now, &Members { count: 3, includes_me: true, heard });
    assert_eq!(clock.earliest(now).0 - now.wall.0, TOLERANCE_MS);
    assert!(clock.latest(now) > clock.earliest(now));
}
