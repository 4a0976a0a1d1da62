//! A stream of lease renewals. Each renewal takes a round to a majority, so all that wait share one.

use std::convert::Infallible;

use quorate_member::Caller;
use quorate_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use crate::errors::status;
use crate::grpc::{Api, ResponseStream, failures};

/// How many requests of a stream may wait, and how many responses. Beyond that the client's requests are not
/// read.
const MAX_WAITING: usize = 4096;

type Request = Result<LeaseKeepAliveRequest, Status>;
type Response = Result<LeaseKeepAliveResponse, Status>;
/// The seconds that the first leases have left, and why the stream ends after them, if it does.
type Renewed = (Vec<Option<i64>>, Option<Status>);

impl Api {
    /// Renews leases over any source of requests, and responds in their order. The stream ends with an error
    /// when this member stops. If the client requires a leader, it also ends when there has been none for
    /// long.
    pub fn keep_alive<R>(&self, requests: R, caller: Caller) -> ResponseStream<LeaseKeepAliveResponse>
    where
        R: Stream<Item = Request> + Send + Unpin + 'static,
    {
        let api = self.clone();
        let (out, responses) = mpsc::channel(MAX_WAITING);
        tokio::spawn(async move {
            let all = async {
                let renewer = api
                    .handles()
                    .etcd
                    .lease_renewer(caller.clone())
                    .await
                    .map_err(status)?;
                let renewer = &renewer;
                let renew = |ids: Vec<i64>| async move {
                    let renewed = renewer.renew(&ids).await.map_err(status)?;
                    Ok((renewed.ttls, renewed.refusal.map(status)))
                };
                serve(requests, &out, || api.header(), renew).await
            };
            let ended = tokio::select! {
                ended = all => ended,
                error = api.handles().cluster.interruption(&caller) => Err(status(error)),
                () = out.closed() => return,
            };
            if let Err(status) = ended {
                failures::record(api.handles(), &caller, &status);
                // This fails only if the client has hung up.
                let _ = out.send(Err(status)).await;
            }
        });
        Box::pin(ReceiverStream::new(responses))
    }
}

/// Serves requests until there are no more or one of them fails.
async fn serve<F>(
    requests: impl Stream<Item = Request> + Unpin,
    out: &mpsc::Sender<Response>,
    header: impl Fn() -> Option<ResponseHeader>,
    renew: impl Fn(Vec<i64>) -> F,
) -> Result<(), Status>
where
    F: Future<Output = Result<Renewed, Status>>,
{
    let (queue, waiting) = mpsc::channel(MAX_WAITING);
    tokio::select! {
        biased;
        never = queue_requests(requests, queue) => match never {},
        ended = renew_waiting(waiting, out, header, renew) => ended,
    }
}

/// Reads requests while earlier ones are renewed.
async fn queue_requests(
    mut requests: impl Stream<Item = Request> + Unpin,
    queue: mpsc::Sender<Request>,
) -> Infallible {
    while let Some(request) = requests.next().await {
        if queue.send(request).await.is_err() {
            break;
        }
    }
    drop(queue);
    std::future::pending().await
}

/// Renews all waiting leases at once, then those that have come in the meantime.
async fn renew_waiting<F>(
    mut waiting: mpsc::Receiver<Request>,
    out: &mpsc::Sender<Response>,
    header: impl Fn() -> Option<ResponseHeader>,
    renew: impl Fn(Vec<i64>) -> F,
) -> Result<(), Status>
where
    F: Future<Output = Result<Renewed, Status>>,
{
    let mut requests = Vec::new();
    while waiting.recv_many(&mut requests, MAX_WAITING).await > 0 {
        let mut failed = Ok(());
        let valid = requests.drain(..).map_while(|request| match request {
            Ok(request) => Some(request.id),
            Err(status) => {
                failed = Err(status);
                None
            }
        });
        let ids: Vec<i64> = valid.collect();
        if ids.is_empty() {
            return failed;
        }
        // The header's revision must be from before the renewal. A lease may be revoked right after it, and
        // does not exist any more at the revision that the revocation makes.
        let header = header();
        let (renewed, refusal) = renew(ids.clone()).await?;
        for (id, left) in ids.into_iter().zip(renewed) {
            let ttl = left.unwrap_or(0);
            let response = LeaseKeepAliveResponse { header, id, ttl };
            if out.send(Ok(response)).await.is_err() {
                return Ok(());
            }
        }
        refusal.map_or(failed, Err)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    fn at(revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            revision,
            ..Default::default()
        })
    }

    /// Requests for leases 0, 1, 2 and so on. Counts those that were taken.
    fn endless(taken: &Cell<i64>) -> impl Stream<Item = Request> + Unpin {
        tokio_stream::iter(std::iter::repeat_with(|| {
            let id = taken.replace(taken.get() + 1);
            Ok(LeaseKeepAliveRequest { id })
        }))
    }

    #[tokio::test]
    async fn a_client_that_is_gone_causes_no_round() {
        let requests = tokio_stream::iter([Err(Status::cancelled(""))]);
        let (out, _responses) = mpsc::channel(1);
        let renew = |ids| -> std::future::Ready<_> { panic!("renewed {ids:?}") };
        let ended = serve(requests, &out, || None, renew).await;
        assert_eq!(
            ended.expect_err("a broken request").code(),
            tonic::Code::Cancelled
        );
    }

    #[tokio::test]
    async fn waiting_renewals_share_a_round_and_report_the_revision_before_it() {
        let requests = (1..=20).map(|id| Ok(LeaseKeepAliveRequest { id }));
        let requests = requests.chain([Err(Status::cancelled("")), Ok(LeaseKeepAliveRequest { id: 21 })]);
        let (out, mut responses) = mpsc::channel(MAX_WAITING);
        let (revision, times) = (Cell::new(5), Cell::new(0));
        let renew = |ids: Vec<i64>| {
            times.set(times.get() + 1);
            // Others write while the leader is asked.
            revision.set(revision.get() + 1);
            let renewed = ids.into_iter().map(|id| (id % 2 == 1).then_some(id));
            ready(Ok((renewed.collect(), None)))
        };
        let requests = tokio_stream::iter(requests);
        let ended = serve(requests, &out, || at(revision.get()), renew).await;
        assert_eq!(
            ended.expect_err("a broken request").code(),
            tonic::Code::Cancelled
        );
        drop(out);
        assert_eq!(times.get(), 1, "all at once");
        for id in 1..=20 {
            let response = responses
                .recv()
                .await
                .expect("as many responses")
                .expect("no error");
            let ttl = if id % 2 == 1 { id } else { 0 };
            let expected = LeaseKeepAliveResponse {
                header: at(5),
                id,
                ttl,
            };
            assert_eq!(response, expected);
        }
        assert!(responses.recv().await.is_none(), "nothing follows the broken one");
    }

    #[tokio::test]
    async fn requests_of_a_client_that_reads_no_responses_are_not_read() {
        let (taken, renewed) = (Cell::new(0), Cell::new(0));
        let (out, mut responses) = mpsc::channel(MAX_WAITING);
        let renew = |ids: Vec<i64>| {
            renewed.set(renewed.get() + ids.len());
            ready(Ok((ids.into_iter().map(Some).collect(), None)))
        };
        {
            let mut all = std::pin::pin!(serve(endless(&taken), &out, || None, renew));
            let stuck = || (taken.get(), renewed.get(), out.capacity());
            loop {
                let before = stuck();
                let polled = tokio::time::timeout(std::time::Duration::ZERO, &mut all).await;
                assert!(polled.is_err(), "there are always more requests");
                if stuck() == before {
                    break;
                }
            }
        }
        assert_eq!(out.capacity(), 0, "no response is held back");
        assert!(renewed.get() <= 2 * MAX_WAITING, "{}", renewed.get());
        assert!(taken.get() <= 3 * MAX_WAITING as i64 + 1, "{}", taken.get());
        assert_eq!(
            responses.recv().await.expect("a response").expect("no error").id,
            0
        );
    }
}
