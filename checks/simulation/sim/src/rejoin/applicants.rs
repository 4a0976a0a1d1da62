//! The steps of applicants, and of the leaders that they ask. They stand in for `quorate::rejoin`.

use quorate_base::{Index, NodeId, Term};
use quorate_node::handshake::{ANSWER_HEAD, FEATURE_LEVEL};
use quorate_node::rejoin::{Applicant, Data, Denial, Evidence, Reply, Step, View, judge, place_of};
use quorate_raft::{Membership, Raft, RoleKind};

use super::{Run, address_in, wrong};
use crate::failure::Failure;
use crate::host::{CLUSTER, Process};
use crate::machines::new_host;
use crate::params::SEC;
use crate::trace::Nanos;
use crate::world::Happening;

/// The Unix time at which a run begins.
const EPOCH: u32 = 1_800_000_000;
/// The time limit of a request to the leader.
const TIMEOUT: Nanos = 5 * SEC;

/// A process without a node.
pub(super) struct Candidate {
    pub applicant: Applicant,
    /// It claims an address at which it does not listen.
    pub is_clone: bool,
    pub request: Option<Request>,
}

/// A request that a leader works on.
pub(super) struct Request {
    leader: (NodeId, Term),
    deadline: Nanos,
    phase: Phase,
}

enum Phase {
    /// The leader has connected to the place's address, and confirms its leadership with this read.
    Confirming(NodeId, Box<Evidence>, usize),
    /// The change that adds this ID is under way.
    Changing(NodeId),
}

impl Run {
    pub(super) fn add_candidate(&mut self, address: String, former: Option<NodeId>, is_clone: bool) {
        let mut applicant = Applicant::default();
        (applicant.nonce, applicant.features) = (self.rng.word(), FEATURE_LEVEL);
        (applicant.cluster, applicant.limit) = (CLUSTER, Some(self.limit));
        applicant.data = former.map_or(Data::Empty, |_| Data::Unusable);
        applicant.former = former;
        if let Ok(id) = place_of(&self.scenario.world.founding, std::slice::from_ref(&address)) {
            (applicant.id, applicant.founders) = (id, self.founders.clone());
        }
        applicant.addresses = vec![address];
        self.candidates.push(Candidate {
            applicant,
            is_clone,
            request: None,
        });
    }

    /// Creates the machine for an ID. It starts when an applicant is given the ID.
    pub(super) fn reserve_machine(&mut self, id: NodeId) {
        let world = &mut self.scenario.world;
        let mut host = new_host(&world.params, id, &mut world.rng);
        (host.founder, host.broken) = (false, true);
        world.add_host(host, Membership::default());
    }

    pub(super) fn destroy_unused_machines(&mut self) -> Result<(), Failure> {
        let world = &mut self.scenario.world;
        let config = world.checker.commits().config();
        let unused = world
            .hosts
            .values()
            .filter(|host| host.run == 0 && !config.is_member(host.id));
        let unused: Vec<NodeId> = unused.map(|host| host.id).collect();
        unused.into_iter().try_for_each(|id| world.destroy(id))
    }

    /// Whether an applicant has a place, or a change is under way.
    pub(super) fn has_work(&self) -> bool {
        let has_place =
            |candidate: &Candidate| place_of(self.scenario.config(), &candidate.applicant.addresses).is_ok();
        self.candidates.iter().any(has_place) || !self.scenario.world.operator.is_idle()
    }

    fn process(&self, id: NodeId) -> Option<&Process> {
        self.scenario.world.hosts.get(&id)?.process.as_ref()
    }

    /// The replies of all other processes, some of which are lost if the survey `is_lossy`.
    pub(super) fn survey(&mut self, asker: Option<&Applicant>, is_lossy: bool) -> Vec<Reply> {
        let running = self.scenario.world.running();
        let processes = running.iter().filter_map(|id| self.process(*id));
        let members = processes.map(|process| {
            let (raft, mut view) = (process.node.raft(), View::default());
            (view.cluster, view.member, view.config) = (CLUSTER, raft.id(), raft.config().clone());
            (view.last, view.leads) = (raft.last(), raft.role() == RoleKind::Leader);
            view.has_served = raft.last().index > Index::ZERO && !view.config.voters.is_empty();
            let place = asker.and_then(|asker| place_of(&view.config, &asker.addresses).ok());
            view.knows_asker = place.is_some_and(|id| process.known_peers.known(id).is_some());
            Reply::Member(view)
        });
        let listening = self.candidates.iter().filter(|candidate| !candidate.is_clone);
        let waiting = listening.map(|candidate| Reply::Waiting(candidate.applicant.clone()));
        let over_the_wire =
            |reply: Reply| Reply::decode(reply.encode().slice(ANSWER_HEAD..)).expect("it was encoded");
        let mut replies: Vec<Reply> = members.chain(waiting).map(over_the_wire).collect();
        replies.retain(|_| !is_lossy || self.rng.below(5) > 0);
        replies
    }

    /// Takes one step of each applicant.
    pub(super) fn step_candidates(&mut self) -> Result<(), Failure> {
        for _ in 0..self.candidates.len() {
            let mut candidate = self.candidates.remove(0);
            let waits = match candidate.request.take() {
                None => self.ask(&mut candidate)?,
                Some(request) => self.work_on(&mut candidate, request)?,
            };
            if waits {
                self.candidates.push(candidate);
            }
        }
        Ok(())
    }

    /// Surveys the others, and asks the leader. Returns whether the applicant still waits, as the next steps do.
    fn ask(&mut self, candidate: &mut Candidate) -> Result<bool, Failure> {
        let applicant = &candidate.applicant;
        let replies = self.survey(Some(applicant), true);
        let leader = match applicant.next_step(&replies) {
            Step::Wait(_) => return Ok(true),
            Step::Ask(at) => replies[at].view().expect("a member is asked"),
            step => {
                return Err(wrong(format!(
                    "{:?} decides on {step:?} by itself",
                    applicant.addresses
                )));
            }
        };
        let Ok(place) = place_of(&leader.config, &applicant.addresses) else {
            self.count("requests without a place");
            return Ok(true);
        };
        let registered = [address_in(&leader.config, place)];
        let mut all = self.candidates.iter().chain(Some(&*candidate));
        let found = all.find(|other| !other.is_clone && other.applicant.addresses == registered);
        let mut evidence = Evidence::default();
        (evidence.nonce, evidence.found) = (applicant.nonce, found.map(|found| found.applicant.clone()));
        let read = self.scenario.read(leader.member);
        candidate.request = Some(Request {
            leader: (leader.member, self.scenario.term(leader.member)),
            deadline: self.scenario.now() + TIMEOUT,
            phase: Phase::Confirming(place, Box::new(evidence), read),
        });
        Ok(true)
    }

    fn work_on(&mut self, candidate: &mut Candidate, mut request: Request) -> Result<bool, Failure> {
        let (leader, term) = request.leader;
        let leads = |raft: &Raft| raft.term() == term && raft.role() == RoleKind::Leader;
        let process = self.process(leader).filter(|process| leads(process.node.raft()));
        let Some(process) = process.filter(|_| self.scenario.now() < request.deadline) else {
            self.count("requests interrupted");
            return Ok(true);
        };
        let raft = process.node.raft();
        let (config, is_committed) = (raft.config().clone(), raft.log().config_index() <= raft.commit());
        match &mut request.phase {
            Phase::Confirming(place, evidence, read) if is_committed && self.scenario.is_done(*read) => {
                let place = *place;
                evidence.has_started = process.known_peers.known(place).is_some();
                evidence.is_connected = place == leader || self.scenario.world.net.is_up((leader, place));
                // No two attempts get the same ID, so that the checks can tell them apart.
                self.decisions += 1;
                evidence.now = EPOCH + self.decisions;
                let grant = match judge(&config, place, evidence) {
                    Ok(grant) => grant,
                    Err(denial) => {
                        self.count(match denial {
                            Denial::Limit => "denied: limit",
                            Denial::Unconfirmed => "denied: unconfirmed",
                            _ => "denied: other",
                        });
                        return Ok(denial != Denial::Limit);
                    }
                };
                if candidate.is_clone {
                    return Err(wrong(format!("a process elsewhere gets the place of n{place}")));
                }
                if grant.changes.is_empty() {
                    self.count("vacant places granted");
                    return self.start(candidate, leader, grant.id, &config);
                }
                self.reserve_machine(grant.id);
                self.scenario.ask_change(leader, grant.changes, false);
                request.phase = Phase::Changing(grant.id);
            }
            Phase::Changing(id) if is_committed && config.is_member(*id) && !config.is_joint() => {
                self.count("replacements granted");
                return self.start(candidate, leader, *id, &config);
            }
            _ => {}
        }
        candidate.request = Some(request);
        Ok(true)
    }

    fn start(
        &mut self,
        candidate: &mut Candidate,
        leader: NodeId,
        id: NodeId,
        config: &Membership,
    ) -> Result<bool, Failure> {
        let applicant = &mut candidate.applicant;
        if applicant.addresses != [address_in(config, id)] {
            return Err(wrong(format!(
                "{:?} gets the place of n{id}",
                applicant.addresses
            )));
        }
        let mut peers = self
            .process(leader)
            .expect("it has granted the ID")
            .node
            .raft()
            .peers();
        let has_acknowledged = peers.any(|(peer, status)| peer == id && status.matched > Index::ZERO);
        drop(peers);
        if has_acknowledged || config.is_voter(id) {
            return Err(wrong(format!(
                "n{id} has forgotten votes or acknowledgements, and keeps its ID"
            )));
        }
        let world = &mut self.scenario.world;
        if world.hosts[&id].run > 0 {
            // The ID has started without reaching this leader. A peer that it did reach rejects the new directory.
            (applicant.data, applicant.former) = (Data::Unusable, Some(id));
            return Ok(true);
        }
        world.host(id).broken = false;
        world.after(0, Happening::Start(id));
        Ok(false)
    }
}
