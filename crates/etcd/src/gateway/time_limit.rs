//! The time limit of a JSON request: the header `Grpc-Timeout`, as in etcd.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};
use tokio_stream::Stream;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

/// When the request must be answered, if it has a time limit. Zero is none.
pub(super) fn deadline(headers: &HeaderMap) -> Result<Option<Instant>, Status> {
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
pub(super) fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Responses up to a deadline, and then the error.
pub(super) struct UntilDeadline<S> {
    responses: S,
    deadline: Option<Pin<Box<Sleep>>>,
    has_ended: bool,
}

impl<S> UntilDeadline<S> {
    pub(super) fn new(responses: S, deadline: Option<Instant>) -> UntilDeadline<S> {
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
