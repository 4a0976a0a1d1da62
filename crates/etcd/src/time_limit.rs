//! The time limit of a call: the header `grpc-timeout`, for gRPC and for JSON, as in etcd.

use std::pin::{Pin, pin};
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};
use tokio_stream::Stream;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

/// When a gRPC call must end, if it has a time limit.
pub(crate) fn grpc_deadline(headers: &HeaderMap) -> Result<Option<Instant>, Status> {
    let Some(limit) = headers.get("grpc-timeout") else {
        return Ok(None);
    };
    // The protocol allows eight digits.
    let text = limit.to_str().ok().filter(|text| text.len() <= 9);
    match text.and_then(duration) {
        Some(Duration::ZERO) => Err(exceeded()),
        Some(limit) => Ok(Instant::now().checked_add(limit)),
        None => Err(Status::internal(format!("malformed grpc-timeout: {limit:?}"))),
    }
}

/// The deadlines of the calls on one thread.
///
/// Tokio wakes its driver with a system call for a timer that is earlier than all others, and on a quiet thread that
/// is every call's. So the deadline of one call stays registered after that call has ended. The deadlines of the
/// following calls are later, and cost only an entry in the timer wheel.
#[derive(Debug, Default)]
pub(crate) struct Timers(Mutex<Option<Pin<Box<Sleep>>>>);

impl Timers {
    /// Awaits a call up to its deadline. A call that completes at once sets no timer.
    pub async fn until<T>(
        &self,
        deadline: Option<Instant>,
        mut call: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> Result<T, Status> {
        let Some(deadline) = deadline else {
            return call.await;
        };
        let (mut timer, mut is_armed) = (pin!(sleep_until(deadline)), false);
        std::future::poll_fn(|cx| {
            if let Poll::Ready(result) = call.as_mut().poll(cx) {
                return Poll::Ready(result);
            }
            if !std::mem::replace(&mut is_armed, true) {
                self.keep_earliest(deadline);
            }
            timer.as_mut().poll(cx).map(|()| Err(exceeded()))
        })
        .await
    }

    fn keep_earliest(&self, deadline: Instant) {
        let mut earliest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_later = |timer: &Sleep| timer.deadline() > deadline;
        if earliest
            .as_deref()
            .is_none_or(|timer| timer.is_elapsed() || is_later(timer))
        {
            let timer = earliest.insert(Box::pin(sleep_until(deadline)));
            let _ = timer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        }
    }
}

/// When a JSON request must be answered, if it has a time limit. Zero is none.
pub(crate) fn deadline(headers: &HeaderMap) -> Result<Option<Instant>, Status> {
    let Some(limit) = headers.get("grpc-timeout") else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(limit.as_bytes());
    let limit = duration(&text);
    let limit = limit.ok_or_else(|| Status::invalid_argument(format!("invalid grpc-timeout: {text}")))?;
    Ok(Some(limit)
        .filter(|limit| !limit.is_zero())
        .and_then(|limit| Instant::now().checked_add(limit)))
}

/// A number and its unit: `H`, `M` and `S` for hours, minutes and seconds, and `m`, `u` and `n` for milli-,
/// micro- and nanoseconds.
fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.checked_mul(3600)?),
        "M" => Duration::from_secs(number.checked_mul(60)?),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

/// The error of a request that took too long.
pub(crate) fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Responses up to a deadline, and then the error.
pub(crate) struct UntilDeadline<S> {
    responses: S,
    deadline: Option<Pin<Box<Sleep>>>,
    has_ended: bool,
}

impl<S> UntilDeadline<S> {
    pub(crate) fn new(responses: S, deadline: Option<Instant>) -> UntilDeadline<S> {
        UntilDeadline {
            responses,
            deadline: deadline.map(|at| Box::pin(sleep_until(at))),
            has_ended: false,
        }
    }
}

impl<M, S: Stream<Item = Result<M, Status>> + Unpin> Stream for UntilDeadline<S> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let is_over = |end: &mut Pin<Box<Sleep>>| end.as_mut().poll(context).is_ready();
        if self.deadline.as_mut().is_some_and(is_over) {
            self.has_ended = true;
            return Poll::Ready(Some(Err(exceeded())));
        }
        Pin::new(&mut self.responses).poll_next(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_a_number_and_a_unit() {
        let millis = |text| duration(text).map(|limit| limit.as_millis());
        assert_eq!(
            ["2H", "2M", "2S", "2m", "2000u", "2000000n", "0S"].map(millis),
            [7_200_000, 120_000, 2000, 2, 2, 2, 0].map(Some)
        );
        let wrong = [
            "",
            "S",
            "5",
            "5x",
            "-1S",
            "1.5S",
            "5é",
            "99999999999999999999S",
            "18446744073709551615H",
        ];
        assert_eq!(wrong.map(millis), [None; 9]);
    }
}
