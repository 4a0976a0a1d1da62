//! The network. Each ordered pair of nodes has a link, which delivers, delays, reorders, duplicates or loses
//! messages, and can be cut or broken. A node learns only what a real transport reports: that a link is up or
//! down, and that a message could not be queued.
//!
//! In stream mode a link keeps order, and loses messages only when it breaks, as TCP does. Otherwise messages
//! are independent.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::NodeId;

use super::rng::Rng;
use super::{MS, Nanos};

/// The quality of the network.
#[derive(Clone, Debug)]
pub struct NetParams {
    /// Links keep order, and lose nothing while they are up, as TCP does. Otherwise messages are independent.
    pub stream: bool,
    /// Fastest delivery.
    pub min_delay: Nanos,
    /// Slowest usual delivery.
    pub max_delay: Nanos,
    /// The share of messages that take up to twenty times as long, per million.
    pub slow: u32,
    /// The share of lost messages, per million. Streams lose none.
    pub drop: u32,
    /// The share of messages that arrive twice, per million. Streams duplicate none.
    pub duplicate: u32,
    /// Messages are encoded and decoded as on the wire.
    pub bytes: bool,
    /// The share of frames that arrive garbled, per million. It needs `bytes`.
    pub garble: u32,
}

/// A fault that strikes one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    /// The message is lost.
    Drop,
    /// The message arrives twice.
    Duplicate,
    /// The message takes unusually long.
    Delay,
}

/// A link: from, to.
pub type Pair = (NodeId, NodeId);

/// One direction between two nodes.
#[derive(Clone, Debug, Default)]
pub struct Link {
    /// The sender believes that the link works.
    pub up: bool,
    /// The number of connections so far. Messages of earlier connections are never delivered.
    pub connection: u64,
    /// The link loses all messages, and neither end learns it.
    pub cut: bool,
    /// A cut has lost a message. A stream cannot continue after that.
    broken: bool,
    /// The latest arrival so far.
    latest: Nanos,
}

/// What happens to one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fate {
    /// The times of arrival. A duplicate has several, a lost message none.
    pub arrivals: Vec<Nanos>,
    /// It took unusually long.
    pub delayed: bool,
    /// It overtakes an earlier message.
    pub reordered: bool,
    /// It was lost by chance.
    pub dropped: bool,
}

/// All links.
#[derive(Clone, Debug)]
pub struct Network {
    params: NetParams,
    nodes: BTreeSet<NodeId>,
    links: BTreeMap<Pair, Link>,
    /// The links that each cut covers, by the cut's name. A link works if no cut covers it.
    cuts: BTreeMap<u64, BTreeSet<Pair>>,
    rng: Rng,
}

impl Network {
    /// A network between these nodes, all links down.
    pub fn new(nodes: &[NodeId], params: NetParams, rng: Rng) -> Network {
        let mut network = Network {
            params,
            nodes: BTreeSet::new(),
            links: BTreeMap::new(),
            cuts: BTreeMap::new(),
            rng,
        };
        nodes.iter().for_each(|id| network.add(*id));
        network
    }

    /// Adds a node, with links to and from all others. They are down.
    pub fn add(&mut self, id: NodeId) {
        for other in &self.nodes {
            self.links.insert((id, *other), Link::default());
            self.links.insert((*other, id), Link::default());
        }
        self.nodes.insert(id);
    }

    /// Removes a node with its links.
    pub fn remove(&mut self, id: NodeId) {
        self.nodes.remove(&id);
        self.links.retain(|pair, _| pair.0 != id && pair.1 != id);
    }

    /// All links.
    pub fn pairs(&self) -> Vec<Pair> {
        self.links.keys().copied().collect()
    }

    /// One link; `None` if one of its nodes does not exist.
    pub fn link(&self, pair: Pair) -> Option<&Link> {
        self.links.get(&pair)
    }

    /// Whether the sender believes that the link works.
    pub fn is_up(&self, pair: Pair) -> bool {
        self.links.get(&pair).is_some_and(|link| link.up)
    }

    fn link_mut(&mut self, pair: Pair) -> &mut Link {
        self.links.get_mut(&pair).expect("a link between two nodes")
    }

    /// Draws the arrival of a message on a link that is up. `mishap` is a fault that strikes this message.
    pub fn send(&mut self, now: Nanos, pair: Pair, mishap: Option<Mishap>) -> Fate {
        let params = self.params.clone();
        let mut fate = Fate::default();
        if self.rng.chance(params.drop) || mishap == Some(Mishap::Drop) {
            fate.dropped = true;
            return fate;
        }
        let doubled = self.rng.chance(params.duplicate) || mishap == Some(Mishap::Duplicate);
        let copies = if doubled { 2 } else { 1 };
        for _ in 0..copies {
            let mut delay = self.rng.within(params.min_delay..params.max_delay + 1);
            if self.rng.chance(params.slow) || mishap == Some(Mishap::Delay) {
                delay = self.rng.within(params.max_delay..params.max_delay * 20 + 20 * MS);
                fate.delayed = true;
            }
            let link = self.link_mut(pair);
            let mut at = now + delay;
            if params.stream {
                at = at.max(link.latest);
            } else {
                fate.reordered |= at < link.latest;
            }
            link.latest = link.latest.max(at);
            fate.arrivals.push(at);
        }
        fate
    }

    /// Whether a message of `connection` arrives now. If a cut loses it, the stream is broken.
    pub fn delivers(&mut self, pair: Pair, connection: u64) -> bool {
        let stream = self.params.stream;
        let Some(link) = self.links.get_mut(&pair) else {
            return false;
        };
        if link.connection != connection || (stream && link.broken) {
            return false;
        }
        link.broken |= link.cut;
        !link.cut
    }

    /// Whether the link is a stream that has lost a message. The sender must then notice.
    pub fn is_broken(&self, pair: Pair) -> bool {
        let broken = |link: &Link| link.up && self.params.stream && link.broken;
        self.links.get(&pair).is_some_and(broken)
    }

    /// Opens a connection. Returns false if there is one already, or the link is cut.
    pub fn connect(&mut self, now: Nanos, pair: Pair) -> bool {
        let link = self.link_mut(pair);
        if link.up || link.cut {
            return false;
        }
        *link = Link {
            up: true,
            connection: link.connection + 1,
            latest: now,
            ..Link::default()
        };
        true
    }

    /// Closes the sender's end. Messages in flight may still arrive. Returns whether the end was open.
    pub fn close(&mut self, pair: Pair) -> bool {
        std::mem::take(&mut self.link_mut(pair).up)
    }

    /// Ends the connection, and loses all messages in flight. Returns whether the sender's end was open.
    pub fn reset(&mut self, pair: Pair) -> bool {
        self.link_mut(pair).connection += 1;
        self.close(pair)
    }

    /// Cuts the links for which `cut` is true, and mends all others. This replaces all earlier cuts.
    pub fn cut(&mut self, cut: impl Fn(Pair) -> bool) {
        self.cuts.clear();
        for (pair, link) in &mut self.links {
            link.cut = cut(*pair);
        }
    }

    /// All cut links.
    pub fn severed(&self) -> impl Iterator<Item = Pair> {
        self.links
            .iter()
            .filter(|(_, link)| link.cut)
            .map(|(pair, _)| *pair)
    }

    /// Cuts these links until [`mend`](Network::mend) gets the same name. Other cuts stay.
    pub fn sever(&mut self, name: u64, pairs: BTreeSet<Pair>) {
        self.cuts.insert(name, pairs);
        self.apply_cuts();
    }

    /// Ends the cut of this name. Links that other cuts cover stay cut.
    pub fn mend(&mut self, name: u64) {
        if self.cuts.remove(&name).is_some() {
            self.apply_cuts();
        }
    }

    fn apply_cuts(&mut self) {
        for (pair, link) in &mut self.links {
            link.cut = self.cuts.values().any(|pairs| pairs.contains(pair));
        }
    }

    /// Whether some link of this node is cut.
    pub fn is_cut_from_some(&self, id: NodeId) -> bool {
        let mut cut = self.cuts.values().flatten();
        cut.any(|pair| pair.0 == id || pair.1 == id)
    }

    /// From now on, no message is lost, late or duplicated.
    pub fn heal(&mut self) {
        self.cut(|_| false);
        self.params.drop = 0;
        self.params.duplicate = 0;
        self.params.slow = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAIR: Pair = (NodeId(1), NodeId(2));

    fn network(stream: bool, bad: u32) -> Network {
        let params = NetParams {
            stream,
            min_delay: 10,
            max_delay: 1000,
            slow: bad,
            drop: bad,
            duplicate: bad,
            bytes: false,
            garble: 0,
        };
        let mut network = Network::new(&[NodeId(1), NodeId(2)], params, Rng::new(1));
        assert!(network.connect(0, PAIR));
        network
    }

    #[test]
    fn a_stream_keeps_order() {
        let mut network = network(true, 0);
        let fates: Vec<Fate> = (0..100).map(|now| network.send(now, PAIR, None)).collect();
        let arrivals: Vec<Nanos> = fates.iter().flat_map(|fate| fate.arrivals.clone()).collect();
        assert!(arrivals.is_sorted() && arrivals.len() == 100);
    }

    #[test]
    fn datagrams_are_lost_duplicated_and_reordered() {
        let mut network = network(false, 200_000);
        let fates: Vec<Fate> = (0..1000).map(|now| network.send(now, PAIR, None)).collect();
        let count = |of: fn(&Fate) -> bool| fates.iter().filter(|fate| of(fate)).count();
        assert!((100..300).contains(&count(|fate| fate.dropped)));
        assert!((100..300).contains(&count(|fate| fate.arrivals.len() == 2)));
        assert!(count(|fate| fate.reordered) > 100 && count(|fate| fate.delayed) > 100);
    }

    #[test]
    fn a_stream_breaks_when_a_cut_loses_a_message() {
        for stream in [true, false] {
            let mut network = network(stream, 0);
            network.cut(|_| true);
            assert!(!network.delivers(PAIR, 1));
            network.cut(|_| false);
            assert_eq!(network.delivers(PAIR, 1), !stream);
            assert_eq!(network.is_broken(PAIR), stream);
        }
    }

    #[test]
    fn cuts_that_overlap_end_one_by_one() {
        let mut network = network(false, 0);
        network.sever(1, BTreeSet::from([PAIR]));
        network.sever(2, BTreeSet::from([PAIR]));
        network.mend(1);
        assert!(!network.delivers(PAIR, 1) && network.is_cut_from_some(PAIR.0));
        network.mend(2);
        assert!(network.delivers(PAIR, 1) && !network.is_cut_from_some(PAIR.0));
        network.sever(3, BTreeSet::from([PAIR]));
        network.cut(|_| false);
        network.mend(3);
        assert!(network.delivers(PAIR, 1), "everything was mended");
    }

    #[test]
    fn nothing_of_an_earlier_connection_arrives() {
        let mut network = network(true, 0);
        network.close(PAIR);
        assert!(network.delivers(PAIR, 1), "still under way");
        network.connect(5, PAIR);
        assert!(!network.delivers(PAIR, 1) && network.delivers(PAIR, 2));
    }
}
