use coterie_base::Key;
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::{Consistency, Op};
use coterie_protocol::step::Ticket;
use coterie_protocol::wire::ReadRequest;
use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::trace::SdkTracerProvider;

use super::*;

const WITHIN: TraceContext = TraceContext { trace: 7, span: 1, flags: 1 };
const PEER: NodeId = NodeId(2);

fn traces() -> Traces {
    Traces::new(SdkTracerProvider::builder().build().tracer("test"))
}

fn ms(millis: u64) -> Mono {
    Mono(0).after_millis(millis)
}

fn question(call: u64) -> PeerMessage {
    let key = Key::new("k").unwrap();
    PeerMessage::Read(ReadRequest::new(CallId(call), key))
}

fn ask(spans: &mut Spans, at: Mono, call: u64, trace: TraceContext) -> Option<TraceContext> {
    spans.sent(at, PEER, Some(trace), Partition(0), &question(call))
}

#[test]
fn a_call_stays_open_until_its_answer_its_deadline_or_the_loss_of_its_peer() {
    let mut spans = Spans::new(traces());
    let op = Op::get(Key::new("k").unwrap(), Consistency::Quorum);
    let request = WorkerInput::Client {
        ticket: Ticket(1),
        op,
        allowance: Allowance::UNLIMITED,
        deadline: ms(900),
        trace: Some(WITHIN),
    };
    spans.before(ms(0), &request);
    ask(&mut spans, ms(0), 1, WITHIN);
    ask(&mut spans, ms(800), 2, WITHIN);
    spans.before(ms(899), &WorkerInput::Tick);
    spans.before(ms(899), &WorkerInput::Reachability(PEER, Reach::Silent));
    spans.before(ms(899), &WorkerInput::Reachability(NodeId(3), Reach::Away));
    assert_eq!(spans.next_deadline(), Some(ms(900)));
    spans.before(ms(900), &WorkerInput::Tick);
    assert_eq!(spans.next_deadline(), Some(after(ms(800), REPLICA_TIMEOUT_DEFAULT)));
    spans.before(ms(901), &WorkerInput::Reachability(PEER, Reach::Away));
    assert_eq!(spans.next_deadline(), None);

    ask(&mut spans, ms(902), 3, WITHIN);
    let answer =
        PeerMessage::WriteReply { call: CallId(3), answer: WriteAnswer::Stored(RecordHash(0)) };
    spans.received(ms(903), PEER, None, Partition(0), &answer);
    assert_eq!(spans.next_deadline(), None);
}

#[test]
fn a_full_table_ends_the_call_that_is_due_first() {
    let mut spans = Spans::new(traces());
    for call in 0..=ENTRIES_MAX as u64 {
        ask(&mut spans, ms(call), call, WITHIN);
    }
    assert_eq!(spans.next_deadline(), Some(ms(5001)));
}

#[test]
fn a_client_cannot_mark_its_write_as_a_read_repair() {
    for traces in [traces(), Traces::default()] {
        let marked = with_repair_flag(WITHIN, true);
        assert_eq!(ask(&mut Spans::new(traces), ms(0), 1, marked).unwrap().flags, 1);
    }
}

#[test]
fn what_is_not_sampled_or_goes_nowhere_is_handed_on_as_it_is() {
    let unsampled = TraceContext { flags: 0, ..WITHIN };
    for (traces, trace) in [(traces(), unsampled), (Traces::default(), WITHIN)] {
        let mut spans = Spans::new(traces);
        assert_eq!(ask(&mut spans, Mono(0), 1, trace), Some(trace));
        let got = spans.received(Mono(0), PEER, Some(trace), Partition(0), &question(1));
        assert_eq!(got, Some(trace));
        assert_eq!(spans.next_deadline(), None);
    }
}
