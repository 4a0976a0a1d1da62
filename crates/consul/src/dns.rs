//! Answers DNS queries under its domain from this member's state. It resolves no other names.

mod access;
mod name;
mod records;
mod targets;

use std::collections::HashSet;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::BoxFuture;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, OPCODE, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE};

use crate::Frontend;
pub(crate) use access::Refusals;
use name::Subject;
pub use name::{Domain, InvalidDomain};
use records::Answer;
pub(crate) use targets::Cache;

/// A member that cannot answer says so before the resolver gives up.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Where the header has the number of additional records.
const ADDITIONAL_COUNT: Range<usize> = 10..12;
const MIN_UDP_BYTES: u16 = 512;
/// The size of the queries that a member accepts.
const OWN_UDP_BYTES: u16 = 1232;
/// The largest datagram. Only the client knows whether fragments reach it, and HAProxy does not retry over TCP.
const MAX_UDP_BYTES: u16 = 65_507;
/// A chain of aliases is followed this far, as in Consul.
const MAX_ALIASES: usize = 3;
/// So many aliases are resolved for the additional records of one response.
const MAX_RESOLVED: usize = 64;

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
            let mut copy = Vec::new();
            let Some(query) = has_one_question.then(|| parse(message, &mut copy)).flatten() else {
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
                udp_packet_size: OWN_UDP_BYTES,
                version: 0,
                flags: 0,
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
                reply.name_servers.extend(
                    answers
                        .is_empty()
                        .then(|| records::authority(&self.options.domain)),
                );
            }
            fit(reply, &answers, max_bytes.into(), transport)
        })
    }

    async fn answer(&self, query: &Packet<'_>, max_bytes: usize) -> Result<Vec<Answer>, RCODE> {
        let question = &query.questions[0];
        if query.opcode() != OPCODE::StandardQuery || matches!(question.qtype, QTYPE::AXFR | QTYPE::IXFR) {
            return Err(RCODE::NotImplemented);
        }
        if !matches!(question.qclass, QCLASS::CLASS(CLASS::IN) | QCLASS::ANY) {
            return Err(RCODE::Refused);
        }
        let subject = name::parse(&question.qname, &self.options)?;
        let answers = async {
            let mut answers = self.records_of(question, subject, max_bytes).await?;
            if let [(alias, _)] = &answers[..]
                && let RData::CNAME(target) = &alias.rdata
                && !target
                    .0
                    .to_string()
                    .eq_ignore_ascii_case(&question.qname.to_string())
                && matches!(question.qtype, QTYPE::TYPE(TYPE::A | TYPE::AAAA) | QTYPE::ANY)
            {
                answers.extend(self.resolve(target.0.clone(), question.qtype, max_bytes).await?);
            }
            // Those without an additional record have a host name, or share their address with another.
            let mut seen = HashSet::new();
            for (answer, extra) in answers.iter_mut().filter(|(_, extra)| extra.is_empty()) {
                if let RData::SRV(srv) = &answer.rdata
                    && matches!(
                        name::parse(&srv.target, &self.options),
                        Ok(Subject::Service { .. })
                    )
                    && seen.len() < MAX_RESOLVED
                    && seen.insert(srv.target.to_string())
                {
                    let found = self
                        .resolve(srv.target.clone(), QTYPE::ANY, MIN_UDP_BYTES as usize / 4)
                        .await?;
                    extra.extend(found.into_iter().map(|(record, _)| record));
                }
            }
            Ok(answers)
        };
        tokio::time::timeout(TIMEOUT, answers)
            .await
            .unwrap_or(Err(RCODE::ServerFailure))
    }

    /// The addresses of a name in the domain, after the aliases that lead to them. Any other name has none.
    async fn resolve(
        &self,
        mut name: Name<'static>,
        kind: QTYPE,
        max_bytes: usize,
    ) -> Result<Vec<Answer>, RCODE> {
        let (mut answers, mut seen) = (Vec::new(), Vec::new());
        while seen.len() < MAX_ALIASES
            && !seen.contains(&name)
            && let Ok(subject) = name::parse(&name, &self.options)
        {
            seen.push(name.clone());
            let question = Question::new(name, kind, CLASS::IN.into(), false);
            let found = match self.records_of(&question, subject, max_bytes).await {
                Err(RCODE::NameError) => break,
                found => found?,
            };
            let alias = found.first().map(|(record, _)| record.rdata.clone());
            answers.extend(found);
            let Some(RData::CNAME(target)) = alias else { break };
            name = target.0;
        }
        Ok(answers)
    }

    /// The records that a name has itself.
    async fn records_of(
        &self,
        question: &Question<'_>,
        subject: Subject,
        max_bytes: usize,
    ) -> Result<Vec<Answer>, RCODE> {
        let mut answers = match subject {
            Subject::Zone => vec![(records::authority(&self.options.domain), Vec::new())],
            Subject::Branch => Vec::new(),
            Subject::Address(ip) => vec![(records::address(&question.qname, ip), Vec::new())],
            Subject::Service { name, tag } => {
                // After this error a resolver tries another member, which may be with the majority.
                if self
                    .options
                    .dns_max_stale
                    .is_some_and(|max| self.handle.time_without_leader() > Some(max))
                {
                    return Err(RCODE::ServerFailure);
                }
                self.admit_dns().await?;
                let Ok(targets) = self.dns_cache.get(&self.handle, name).await else {
                    return Err(RCODE::ServerFailure);
                };
                // No record is smaller than 16 bytes, so this many do not fit.
                return records::of_service(
                    question,
                    &targets,
                    tag.as_deref(),
                    &self.options,
                    max_bytes / 16,
                );
            }
        };
        answers.retain(|(record, _)| record.match_qtype(question.qtype));
        Ok(answers)
    }
}

/// Parses a query, without its additional record if that is malformed. Earlier releases accepted some records that the
/// parser now refuses, such as an EDNS record whose owner is not the root. The result may borrow from `copy`.
fn parse<'a>(message: &'a [u8], copy: &'a mut Vec<u8>) -> Option<Packet<'a>> {
    if let Ok(query) = Packet::parse(message) {
        return Some(query);
    }
    copy.extend_from_slice(message);
    copy[ADDITIONAL_COUNT].fill(0);
    Packet::parse(copy).ok()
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
        reply.additional_records = answers.iter().flat_map(|(_, extra)| extra.clone()).collect();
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
