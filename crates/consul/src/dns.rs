//! Answers DNS queries under `consul.` from this member's state. It resolves no other names.

mod name;
mod records;
mod targets;

use std::time::Duration;

use futures_util::future::BoxFuture;
use simple_dns::rdata::OPT;
use simple_dns::{CLASS, OPCODE, Packet, PacketFlag, QCLASS, QTYPE, RCODE};

use crate::Frontend;
use name::Subject;
use records::Answer;
pub(crate) use targets::Cache;

/// A member that cannot answer says so before the resolver gives up.
const TIMEOUT: Duration = Duration::from_millis(1500);
const MIN_UDP_BYTES: u16 = 512;
/// A larger datagram may be fragmented.
const MAX_UDP_BYTES: u16 = 1232;

/// How a query has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// The response is truncated to one datagram.
    Udp,
    /// The response may have 64 KiB.
    Tcp,
}

impl Frontend {
    /// The response to a DNS message, unless it deserves none.
    pub fn serve_dns<'a>(
        &'a self,
        message: &'a [u8],
        transport: Transport,
    ) -> BoxFuture<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            // Answering a response could start a loop.
            let header: &[u8; 12] = message.first_chunk().filter(|header| header[2] & 0x80 == 0)?;
            let mut reply = Packet::new_reply(u16::from_be_bytes([header[0], header[1]]));
            // One question, and perhaps EDNS. The parser would allocate for any counts.
            let has_one_question = matches!(header[4..], [0, 1, 0, 0, 0, 0, 0, 0 | 1]);
            let Some(query) = has_one_question.then(|| Packet::parse(message).ok()).flatten() else {
                *reply.rcode_mut() = RCODE::FormatError;
                return reply.build_bytes_vec().ok();
            };
            if query.has_flags(PacketFlag::RECURSION_DESIRED) {
                reply.set_flags(PacketFlag::RECURSION_DESIRED);
            }
            reply.questions.clone_from(&query.questions);
            *reply.opcode_mut() = query.opcode();
            *reply.opt_mut() = query.opt().map(|_| OPT {
                opt_codes: Vec::new(),
                udp_packet_size: MAX_UDP_BYTES,
                version: 0,
            });
            let max_bytes = match transport {
                Transport::Udp => query
                    .opt()
                    .map_or(0, |opt| opt.udp_packet_size)
                    .clamp(MIN_UDP_BYTES, MAX_UDP_BYTES),
                Transport::Tcp => u16::MAX,
            };
            let answers = self
                .answer(&query, max_bytes.into())
                .await
                .unwrap_or_else(|code| {
                    *reply.rcode_mut() = code;
                    Vec::new()
                });
            if matches!(reply.rcode(), RCODE::NoError | RCODE::NameError) {
                reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
                reply
                    .name_servers
                    .extend(answers.is_empty().then(records::authority));
            }
            fit(reply, &answers, max_bytes.into(), transport)
        })
    }

    async fn answer(&self, query: &Packet<'_>, max_bytes: usize) -> Result<Vec<Answer>, RCODE> {
        let (question, datacenter) = (&query.questions[0], &self.options.datacenter);
        if query.opcode() != OPCODE::StandardQuery || matches!(question.qtype, QTYPE::AXFR | QTYPE::IXFR) {
            return Err(RCODE::NotImplemented);
        }
        if !matches!(question.qclass, QCLASS::CLASS(CLASS::IN) | QCLASS::ANY) {
            return Err(RCODE::Refused);
        }
        let mut answers = match name::parse(&question.qname, datacenter)? {
            Subject::Zone => vec![(records::authority(), None)],
            Subject::Branch => Vec::new(),
            Subject::Address(ip) => vec![(records::address(&question.qname, ip), None)],
            Subject::Service { name, tag } => {
                // After this error a resolver tries another member, which may be with the majority.
                if self
                    .options
                    .dns_max_stale
                    .is_some_and(|max| self.handle.time_without_leader() > Some(max))
                {
                    return Err(RCODE::ServerFailure);
                }
                let Ok(Ok(targets)) =
                    tokio::time::timeout(TIMEOUT, self.dns_cache.get(&self.handle, name)).await
                else {
                    return Err(RCODE::ServerFailure);
                };
                // No record is smaller than 16 bytes, so this many do not fit.
                return records::of_service(question, &targets, tag.as_deref(), datacenter, max_bytes / 16);
            }
        };
        answers.retain(|(record, _)| record.match_qtype(question.qtype));
        Ok(answers)
    }
}

/// Encodes a reply with as many answers as fit.
fn fit(
    mut reply: Packet<'_>,
    mut answers: &[Answer],
    max_bytes: usize,
    transport: Transport,
) -> Option<Vec<u8>> {
    loop {
        reply.answers = answers.iter().map(|(answer, _)| answer.clone()).collect();
        reply.additional_records = answers.iter().filter_map(|(_, extra)| extra.clone()).collect();
        let bytes = reply.build_bytes_vec_compressed().ok()?;

        if bytes.len() <= max_bytes || answers.is_empty() {
            return Some(bytes);
        }
        answers = &answers[..answers.len() * max_bytes / bytes.len()];
        if transport == Transport::Udp {
            reply.set_flags(PacketFlag::TRUNCATION);
        }
    }
}
