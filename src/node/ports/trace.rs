//! Which requests are traced, and the span of each.
//!
//! The decision comes before any span is built, since most requests are not traced: the caller's,
//! if it has made one, else by chance. A request that was not chosen and then fails, or is slow, gets
//! its one span when it has ended. One that is turned away fails like any other.

mod details;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use coterie_base::TraceContext;
use coterie_protocol::model::Outcome;
use opentelemetry::trace::{SpanKind, TraceFlags};
use tonic::{Code, Status};

use self::details::Details;
use super::admission::usage::Usage;
use super::calls::status_name;
use super::error;
use crate::telemetry::{Caller, OpenSpan, Origin, Traces};

/// A larger batch gets child spans only if its caller traces it. Each key adds about ten spans, and
/// stores such as Jaeger's limit the number of traces but not their size.
const DETAILED_KEYS_MAX: usize = 8;

/// Decides which requests are traced.
pub(crate) struct Sampling {
    /// The Redis port, if the requests arrive there.
    redis_port: Option<u16>,
    traces: Traces,
    /// Of 2^32 requests without a caller's decision, this many are chosen.
    of_all: u64,
    /// A request that takes longer is traced all the same.
    slow: Duration,
    /// The replication factor, once the cluster has bootstrapped.
    replicas: Box<dyn Fn() -> Option<usize> + Send + Sync>,
}

/// One request, traced or not. If it is dropped before its end, its client has cancelled it.
pub(crate) struct Traced {
    method: &'static str,
    caller: Option<Caller>,
    state: SpanState,
    /// Of a batch that is answered: the first of its requests that has failed.
    failed: Option<Status>,
    pub(super) details: Details,
}

enum SpanState {
    /// Spans go nowhere, or it has ended.
    Off,
    Unsampled(Instant, Arc<Sampling>),
    /// Boxed: every request would have room for one, and few have one.
    Sampled(Box<OpenSpan>, Arc<Sampling>),
}

impl Sampling {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is clamped")]
    pub(crate) fn new(
        traces: Traces,
        ratio: f64,
        slow: Duration,
        replicas: impl Fn() -> Option<usize> + Send + Sync + 'static,
    ) -> Self {
        let ratio = ratio.clamp(0.0, 1.0);
        Self {
            redis_port: None,
            traces,
            of_all: (ratio * (1u64 << 32) as f64) as u64,
            slow,
            replicas: Box::new(replicas),
        }
    }

    pub(crate) fn for_redis(self, port: u16) -> Self {
        Self { redis_port: Some(port), ..self }
    }

    /// Begins a request's span, if it is chosen.
    pub(crate) fn begin(
        self: &Arc<Self>,
        method: &'static str,
        mut caller: Option<Caller>,
    ) -> Traced {
        let state = if !self.traces.are_on() {
            SpanState::Off
        } else if self.chooses(caller.as_ref()) {
            let span = self.span(method, caller.clone(), None);
            span.map_or(SpanState::Off, |span| SpanState::Sampled(Box::new(span), self.clone()))
        } else {
            // The replicas follow this node's decision, even if the caller's was different.
            if let Some(caller) = &mut caller {
                caller.context.flags &= !TraceFlags::SAMPLED.to_u8();
            }
            SpanState::Unsampled(Instant::now(), self.clone())
        };
        Traced { method, caller, state, failed: None, details: Details::default() }
    }

    fn chooses(&self, caller: Option<&Caller>) -> bool {
        match caller.map(|caller| caller.context) {
            None => u64::from(rand::random::<u32>()) < self.of_all,
            // By the bits that the SDK's ratio sampler uses, so that all nodes agree on a trace.
            Some(context) if self.traces.node().is_some_and(|node| node.ignores_callers) => {
                (context.trace >> 32) & u128::from(u32::MAX) < u128::from(self.of_all)
            }
            Some(context) => context.is_sampled(),
        }
    }

    fn span(
        &self,
        method: &'static str,
        caller: Option<Caller>,
        at: Option<SystemTime>,
    ) -> Option<OpenSpan> {
        let origin = caller.map_or(Origin::Root, Origin::Called);
        let mut span = self.traces.begin_at(method, SpanKind::Server, origin, at)?;
        span.tell("rpc.system.name", if self.redis_port.is_some() { "redis" } else { "grpc" });
        span.tell("rpc.method", method);
        span.tell("db.system.name", "coterie");
        span.tell("db.operation.name", method.rsplit('/').next().unwrap_or(method));
        if let Some(node) = self.traces.node() {
            span.tell("db.namespace", node.cluster.clone());
            span.tell("server.address", node.host.clone());
            span.tell("server.port", i64::from(self.redis_port.unwrap_or(node.port)));
        }
        Some(span)
    }
}

impl Traced {
    /// The request waits on purpose, so its duration is no reason to trace it.
    pub(super) fn expect_slow(&mut self) {
        if matches!(self.state, SpanState::Unsampled(..)) {
            self.state = SpanState::Off;
        }
    }

    /// The trace context to pass to the core. A large batch that only this node has sampled gets none, and so has no
    /// child spans.
    pub(crate) fn context(&self) -> Option<TraceContext> {
        let is_large = self.details.batch_size.is_some_and(|keys| keys > DETAILED_KEYS_MAX);
        match &self.state {
            SpanState::Sampled(..) if is_large && self.caller.is_none() => None,
            SpanState::Sampled(span, _) => Some(span.context()),
            SpanState::Off | SpanState::Unsampled(..) => {
                self.caller.as_ref().map(|caller| caller.context)
            }
        }
    }

    /// Whether the request has a span, or may get one at its end.
    pub(super) fn is_on(&self) -> bool {
        !matches!(self.state, SpanState::Off)
    }

    /// Notes who has sent a request for a register.
    pub(crate) fn note_register_client(&mut self, client: &Arc<Usage>) {
        if self.is_on() {
            (self.details.connection, self.details.strict) = (Some(client.clone()), true);
        }
    }

    /// Notes the acknowledgements of the request's keys.
    pub(super) fn note_outcomes<'a>(&mut self, outcomes: impl IntoIterator<Item = &'a Outcome>) {
        if self.is_on() {
            outcomes.into_iter().for_each(|outcome| self.details.note(outcome));
        }
    }

    /// Notes the first request of a batch that has failed, though the batch itself is answered.
    pub(super) fn note_failed(&mut self, status: Status) {
        self.failed = Some(status);
    }

    /// Ends the request, and with it its span.
    pub(crate) fn end<T>(mut self, answer: &Result<T, Status>) {
        let failed = self.failed.take();
        let code = answer.as_ref().map_or_else(Status::code, |_| Code::Ok);
        let failed = answer.as_ref().err().or(failed.as_ref());
        // What the client has done wrong is no failure of the store.
        match failed.filter(|status| error::is_of_server(status.code())) {
            Some(status) => self.close(code, Some((error::name_of(status), status.message()))),
            None => self.close(code, None),
        }
    }

    /// Ends its span, which it gets now if it is to have one. A failure has a name and a sentence.
    fn close(&mut self, code: Code, failure: Option<(String, &str)>) {
        let (mut span, sampling) = match std::mem::replace(&mut self.state, SpanState::Off) {
            SpanState::Off => return,
            SpanState::Sampled(span, sampling) => (*span, sampling),
            SpanState::Unsampled(began, sampling) => {
                let took = began.elapsed();
                if failure.is_none() && took <= sampling.slow {
                    return;
                }
                let at = SystemTime::now().checked_sub(took);
                let span = sampling.span(self.method, self.caller.take(), at);
                let Some(span) = span else { return };
                (span, sampling)
            }
        };
        self.details.describe(&mut span, (sampling.replicas)());
        span.tell("rpc.response.status_code", status_name(code));
        if let Some((name, told)) = failure {
            span.tell("error.type", name);
            span.fail(told.to_owned());
        }
    }
}

impl Drop for Traced {
    fn drop(&mut self) {
        if self.is_on() {
            let told = "the client cancelled the call";
            self.close(Code::Cancelled, Some(("cancelled".to_owned(), told)));
        }
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::{TraceState, TracerProvider as _};
    use opentelemetry_sdk::trace::SdkTracerProvider;

    use super::*;

    #[test]
    fn chance_keeps_to_its_bounds() {
        let of_all = |ratio| Sampling::new(Traces::default(), ratio, Duration::MAX, || None).of_all;
        assert_eq!([of_all(0.0), of_all(1.0), of_all(7.0)], [0, 1 << 32, 1 << 32]);
        assert!(of_all(0.01).abs_diff((1 << 32) / 100) < 2);
    }

    #[test]
    fn a_large_batch_has_child_spans_only_for_a_caller() {
        let traces = Traces::new(SdkTracerProvider::builder().build().tracer("test"));
        let sampling = Arc::new(Sampling::new(traces, 1.0, Duration::MAX, || None));
        let has_children = |keys: usize, caller: Option<Caller>| {
            let mut traced = sampling.begin("BatchSet", caller);
            traced.details.batch_size = Some(keys);
            traced.context().is_some()
        };
        let context = TraceContext { trace: 1, span: 2, flags: 1 };
        assert!(has_children(8, None) && !has_children(9, None));
        assert!(has_children(9, Some(Caller { context, state: TraceState::default() })));
    }

    #[test]
    fn without_a_place_for_spans_the_callers_context_goes_on() {
        let sampling = Arc::new(Sampling::new(Traces::default(), 1.0, Duration::ZERO, || None));
        let context = TraceContext { trace: 1, span: 2, flags: 1 };
        let caller = Caller { context, state: TraceState::default() };
        let traced = sampling.begin("Get", Some(caller));
        assert!(matches!(traced.state, SpanState::Off));
        assert_eq!(traced.context(), Some(context));
        traced.end(&Ok(()));
    }
}
