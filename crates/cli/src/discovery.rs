//! Finds the servers of a cluster in DNS, by SRV records with the names that etcd uses.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, Question, RCODE, TYPE};

/// How long a name server may take. Each is asked twice.
const PATIENCE: Duration = Duration::from_secs(2);
/// The longest answer over UDP.
const LONGEST: usize = 4096;

/// Asks name servers for SRV records.
#[derive(Debug)]
pub struct Resolver {
    servers: Vec<SocketAddr>,
    /// Domains to append to a name that is not found as it is.
    search: Vec<String>,
}

/// An SRV record.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Record {
    /// Smaller ones come first.
    priority: u16,
    host: String,
    port: u16,
}

impl Resolver {
    /// The resolver that this machine is set up with.
    pub fn of_system() -> Resolver {
        Resolver::read(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
    }

    /// A resolver that asks only this name server.
    #[cfg(test)]
    pub fn at(server: SocketAddr) -> Resolver {
        let (servers, search) = (vec![server], Vec::new());
        Resolver { servers, search }
    }

    fn read(text: &str) -> Resolver {
        let (mut servers, mut search) = (Vec::new(), Vec::new());
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
                    servers.extend(address.map(|address| SocketAddr::new(address, 53)));
                }
                Some("search" | "domain") => search = words.map(str::to_owned).collect(),
                _ => {}
            }
        }
        if servers.is_empty() {
            servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 53));
        }
        Resolver { servers, search }
    }

    /// The URLs of a service in a domain. Those over TLS come first. `name` tells several clusters in a
    /// domain apart.
    pub fn urls(&self, service: &str, name: &str, domain: &str) -> Result<Vec<String>, String> {
        let name = match name {
            "" => String::new(),
            name => format!("-{name}"),
        };
        let (mut urls, mut missing) = (Vec::new(), Vec::new());
        for (kind, scheme) in [("-ssl", "https"), ("", "http")] {
            let wanted = format!("_{service}{kind}{name}._tcp.{}", domain.trim_end_matches('.'));
            match self.records(&wanted) {
                Ok(records) => urls.extend(records.iter().map(|record| {
                    let Record { host, port, .. } = record;
                    format!("{scheme}://{host}:{port}")
                })),
                Err(why) => missing.push(format!("{wanted}: {why}")),
            }
        }
        match urls.is_empty() {
            true => Err(format!("DNS discovery found no servers: {}", missing.join("; "))),
            false => Ok(urls),
        }
    }

    fn records(&self, name: &str) -> Result<Vec<Record>, String> {
        let elsewhere = self.search.iter().map(|domain| format!("{name}.{domain}"));
        for name in std::iter::once(name.to_owned()).chain(elsewhere) {
            let mut found = self.ask(&name)?;
            if !found.is_empty() {
                // The target "." says that the domain does not offer the service (RFC 2782).
                found.retain(|record| !record.host.is_empty());
                found.sort();
                return match found.is_empty() {
                    true => Err("the domain does not offer this service".to_owned()),
                    false => Ok(found),
                };
            }
        }
        Err("no SRV record found".to_owned())
    }

    /// The records of exactly this name, which may be none.
    fn ask(&self, name: &str) -> Result<Vec<Record>, String> {
        let id = getrandom::u32().map_err(|error| format!("cannot generate a query ID: {error}"))? as u16;
        let mut question = Packet::new_query(id);
        question.set_flags(PacketFlag::RECURSION_DESIRED);
        let asked = Name::new(name).map_err(|error| error.to_string())?;
        question.questions.push(Question::new(
            asked,
            QTYPE::TYPE(TYPE::SRV),
            CLASS::IN.into(),
            false,
        ));
        let question = question.build_bytes_vec().map_err(|error| error.to_string())?;
        let mut why = String::new();
        for server in self.servers.iter().chain(&self.servers) {
            match exchange(*server, id, &question) {
                Ok(answer) => match read(&answer) {
                    Ok(records) => return Ok(records),
                    Err(wrong) => why = format!("{server}: {wrong}"),
                },
                // This is how a socket reports its timeout.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    why = format!("{server}: no response")
                }
                Err(error) => why = format!("{server}: {error}"),
            }
        }
        Err(why)
    }
}

/// Whether a name server can be asked about this name.
pub fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=63).contains(&label.len()) && label.bytes().all(is_allowed)
    };
    name.trim_end_matches('.').split('.').all(is_label)
}

/// Asks a name server. An answer that is too long for UDP comes over TCP.
fn exchange(server: SocketAddr, id: u16, question: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = match server.is_ipv4() {
        true => Ipv4Addr::UNSPECIFIED.into(),
        false => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.send(question)?;
    let mut answer = vec![0; LONGEST];
    let len = socket.recv(&mut answer)?;
    answer.truncate(len);
    let is_cut = Packet::parse(&answer).map_or(true, |answer| {
        answer.id() != id || answer.has_flags(PacketFlag::TRUNCATION)
    });
    if !is_cut {
        return Ok(answer);
    }
    let mut stream = TcpStream::connect_timeout(&server, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let len = u16::try_from(question.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes(), question].concat())?;
    let mut len = [0; 2];
    stream.read_exact(&mut len)?;
    let mut answer = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

fn read(answer: &[u8]) -> Result<Vec<Record>, String> {
    let answer = Packet::parse(answer).map_err(|error| error.to_string())?;
    match answer.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Vec::new()),
        other => return Err(format!("the name server returned {other:?}")),
    }
    let records = answer.answers.iter().filter_map(|record| match &record.rdata {
        RData::SRV(found) => Some(Record {
            priority: found.priority,
            host: found.target.to_string().trim_end_matches('.').to_owned(),
            port: found.port,
        }),
        _ => None,
    });
    Ok(records.collect())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use simple_dns::ResourceRecord;
    use simple_dns::rdata::SRV;

    use super::*;

    /// Answers as a name server would that knows these records: name, priority, host, port.
    fn answer(question: &[u8], known: &[(&'static str, u16, &'static str, u16)], is_cut: bool) -> Vec<u8> {
        let question = Packet::parse(question).unwrap();
        let name = question.questions[0].qname.to_string();
        let mut answer = Packet::new_reply(question.id());
        for (_, priority, host, port) in known.iter().filter(|(of, ..)| *of == name) {
            let found = SRV {
                priority: *priority,
                weight: 1,
                port: *port,
                target: Name::new_unchecked(host),
            };
            let of = Name::new(&name).unwrap().into_owned();
            answer
                .answers
                .push(ResourceRecord::new(of, CLASS::IN, 60, RData::SRV(found)));
        }
        if answer.answers.is_empty() {
            *answer.rcode_mut() = RCODE::NameError;
        }
        if is_cut {
            answer.answers.clear();
            answer.set_flags(PacketFlag::TRUNCATION);
        }
        answer.build_bytes_vec_compressed().unwrap()
    }

    /// A resolver whose name server knows these records. Long answers are cut over UDP.
    fn resolver(known: &'static [(&'static str, u16, &'static str, u16)]) -> Resolver {
        // A port that is free for one protocol may be in use for the other.
        let (address, udp, tcp) = std::iter::repeat_with(|| UdpSocket::bind("127.0.0.1:0").unwrap())
            .find_map(|udp| {
                let address = udp.local_addr().unwrap();
                Some((address, udp, TcpListener::bind(address).ok()?))
            })
            .unwrap();
        std::thread::spawn(move || {
            let mut question = [0; 512];
            while let Ok((len, from)) = udp.recv_from(&mut question) {
                let is_long = String::from_utf8_lossy(&question[..len]).contains("long");
                let answer = answer(&question[..len], known, is_long);
                udp.send_to(&answer, from).unwrap();
            }
        });
        std::thread::spawn(move || {
            for stream in tcp.incoming() {
                let mut stream = stream.unwrap();
                let mut len = [0; 2];
                stream.read_exact(&mut len).unwrap();
                let mut question = vec![0; u16::from_be_bytes(len).into()];
                stream.read_exact(&mut question).unwrap();
                let answer = answer(&question, known, false);
                let len = (answer.len() as u16).to_be_bytes();
                stream.write_all(&[&len[..], &answer].concat()).unwrap();
            }
        });
        Resolver {
            servers: vec![address],
            search: vec!["example.org".to_owned()],
        }
    }

    #[test]
    fn records_of_both_kinds_are_found_in_the_order_of_their_priority() {
        let resolver = resolver(&[
            ("_etcd-client._tcp.example.org", 20, "b.example.org", 2379),
            ("_etcd-client._tcp.example.org", 10, "c.example.org", 2479),
            ("_etcd-client-ssl._tcp.example.org", 30, "a.example.org", 2379),
            ("_etcd-client-blue._tcp.long.org", 0, "blue.long.org", 1),
            ("_etcd-server._tcp.example.org", 0, "", 0),
        ]);
        let all = [
            "https://a.example.org:2379",
            "http://c.example.org:2479",
            "http://b.example.org:2379",
        ];
        assert_eq!(resolver.urls("etcd-client", "", "example.org.").unwrap(), all);
        let blue = resolver.urls("etcd-client", "blue", "long.org").unwrap();
        assert_eq!(blue, ["http://blue.long.org:1"]);
        let why = resolver.urls("etcd-server", "", "example.org").unwrap_err();
        assert!(why.ends_with("does not offer this service"), "{why}");
        assert!(
            why.contains("_etcd-server-ssl._tcp.example.org: no SRV record found"),
            "{why}"
        );
    }

    #[test]
    fn the_system_says_who_is_asked() {
        let read = Resolver::read("# here\nsearch a.org b.org\nnameserver 10.0.0.1\nnameserver fd00::1\n");
        assert_eq!(
            read.servers,
            ["10.0.0.1:53", "[fd00::1]:53"].map(|at| at.parse().unwrap())
        );
        assert_eq!(read.search, ["a.org", "b.org"]);
        assert_eq!(Resolver::read("").servers, ["127.0.0.1:53".parse().unwrap()]);
    }
}
