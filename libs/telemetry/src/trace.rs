//! Spans of distributed traces.
//!
//! The ID of a sampled request is the W3C `traceparent` of its gateway's span. Request IDs already reach every role, so
//! the protocols need no trace field, and a line in any log leads to its trace.
//!
//! Until [`install_tracer`] is called, starting a span costs one atomic load.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use opentelemetry::global::{BoxedSpan, BoxedTracer};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{Context, KeyValue};

static TRACER: OnceLock<BoxedTracer> = OnceLock::new();

/// Sends the spans of this process to `tracer`. Later calls have no effect.
pub fn install_tracer(tracer: BoxedTracer) {
    TRACER.get_or_init(|| tracer);
}

/// One role's work on a request. If the request is not sampled, every method does nothing.
///
/// A span that is dropped before [`Span::finish`] ends with the error `Interrupted`. Spans leave the cluster, so they
/// must not contain the names of users or keys, or error messages, which may quote them.
#[derive(Debug, Default)]
pub struct Span(Option<Box<BoxedSpan>>);

impl Span {
    /// Starts the span of a request that enters the cluster. `traceparent` returns the client's header, if any. If that
    /// is valid, the span joins the client's trace and follows its sampling decision.
    #[inline]
    pub fn root<'a>(role: &'static str, traceparent: impl FnOnce() -> Option<&'a [u8]>) -> Self {
        let Some(tracer) = TRACER.get() else { return Self(None) };
        let parent = traceparent().and_then(|header| parse_traceparent(str::from_utf8(header).ok()?));
        Self::start(tracer, role, parent)
    }

    /// Starts the span of a call from another role, if `request_id` belongs to a sampled request.
    #[inline]
    pub fn child(role: &'static str, request_id: &str) -> Self {
        let Some(tracer) = TRACER.get() else { return Self(None) };
        parse_traceparent(request_id).map_or(Self(None), |parent| Self::start(tracer, role, Some(parent)))
    }

    fn start(tracer: &BoxedTracer, role: &'static str, parent: Option<SpanContext>) -> Self {
        let context = parent.map_or_else(Context::new, |parent| Context::new().with_remote_span_context(parent));
        let mut span = SpanBuilder::from_name(role).with_kind(SpanKind::Server).start_with_context(tracer, &context);
        Self(span.is_recording().then(|| {
            span.set_attribute(KeyValue::new("ozone.role", role));
            Box::new(span)
        }))
    }

    /// Returns the request ID that makes the spans of other roles children of this one.
    #[inline]
    pub fn request_id(&self) -> Option<Arc<str>> {
        let context = self.0.as_ref()?.span_context();
        Some(format!("00-{}-{}-01", context.trace_id(), context.span_id()).into())
    }

    /// Sets a text attribute.
    #[inline]
    pub fn set(&mut self, name: &'static str, value: impl Display) {
        if let Some(span) = &mut self.0 {
            span.set_attribute(KeyValue::new(name, value.to_string()));
        }
    }

    /// Names the operation. Until then, the span has the name of its role.
    #[inline]
    pub fn set_operation(&mut self, operation: impl Display) {
        if let Some(span) = &mut self.0 {
            span.update_name(operation.to_string());
        }
    }

    /// Ends the span. `error` is the code of the error with which the operation failed.
    #[inline]
    pub fn finish(&mut self, error: Option<&str>) {
        let Some(mut span) = self.0.take() else { return };
        if let Some(code) = error {
            span.set_attribute(KeyValue::new("error.type", code.to_owned()));
            span.set_status(Status::error(code.to_owned()));
        }
        span.end();
    }
}

impl Drop for Span {
    #[inline]
    fn drop(&mut self) {
        self.finish(Some("Interrupted"));
    }
}

/// Parses a `traceparent` of version 00 (W3C Trace Context, section 3.2).
fn parse_traceparent(text: &str) -> Option<SpanContext> {
    let (trace, rest) = text.strip_prefix("00-")?.split_once('-')?;
    let (span, flags) = rest.split_once('-')?;
    let is_hex = |field: &str, length| {
        field.len() == length && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    if !(is_hex(trace, 32) && is_hex(span, 16) && is_hex(flags, 2)) {
        return None;
    }
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?) & TraceFlags::SAMPLED;
    let trace = TraceId::from_hex(trace).ok()?;
    let span = SpanId::from_hex(span).ok()?;
    Some(SpanContext::new(trace, span, flags, true, TraceState::NONE)).filter(SpanContext::is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const SPAN: &str = "00ad6b7169203331";

    #[test]
    fn accepts_only_a_well_formed_traceparent() {
        for (text, is_sampled) in [
            (format!("00-{TRACE}-{SPAN}-01"), Some(true)),
            (format!("00-{TRACE}-{SPAN}-03"), Some(true)),
            (format!("00-{TRACE}-{SPAN}-00"), Some(false)),
            (format!("00-{TRACE}-{SPAN}-01-more"), None),
            (format!("ff-{TRACE}-{SPAN}-01"), None),
            (format!("00-{}-{SPAN}-01", TRACE.to_uppercase()), None),
            (format!("00-{}-{SPAN}-01", "0".repeat(32)), None),
            (format!("00-{TRACE}-{}-01", "0".repeat(16)), None),
            (format!("00-{TRACE}-+{}-01", &SPAN[1..]), None),
            ("4F1C00AD6B716920".to_owned(), None),
            (String::new(), None),
        ] {
            let parsed = parse_traceparent(&text);
            assert_eq!(parsed.as_ref().map(SpanContext::is_sampled), is_sampled, "{text}");
            if let Some(parsed) = parsed {
                assert_eq!((parsed.trace_id().to_string(), parsed.span_id().to_string()), (TRACE.into(), SPAN.into()));
            }
        }
    }

    #[test]
    fn without_a_tracer_no_request_is_sampled() {
        assert_eq!(Span::root("s3g", || unreachable!("the header is not needed")).request_id(), None);
        assert_eq!(Span::child("om", &format!("00-{TRACE}-{SPAN}-01")).request_id(), None);
    }
}
