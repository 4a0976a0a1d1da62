//! Carries out the jobs of a connection on the member's node and store, as `quorate-zookeeper` does.

use quorate_kv::zookeeper::{Command, Limit};
use quorate_kv::{Error, Kv, ListError, ReadView};
use quorate_node::event::{Event, Token};
use quorate_zookeeper_proto::{ConnectionId, Job, LongRead, Outcome as Proposal, Reads};

use super::Work;
use super::member::Driver;
use crate::failure::{Failure, catch};
use crate::history::Outcome;
use crate::params::{MS, SEC, US};
use crate::turn::is_disk_error;
use crate::world::Happening;

/// The pause before a job that was not executed is repeated.
const RETRY: u64 = 20 * MS;

/// The longest timeout of a request to the node.
pub(super) const MAX_TIMEOUT: u64 = 5 * SEC;

/// The state of a job.
pub(super) enum Running {
    /// The node has the request with this token.
    Asked(Token),
    /// The reads wait for a moment between two entries.
    Reads(Reads),
    Long {
        read: LongRead,
        view: ReadView,
        /// A later entry has produced output for the connection.
        is_overtaken: bool,
    },
    /// The pause before a proposal is repeated.
    NotExecuted,
    /// The pause before a sync is repeated.
    Postponed,
}

impl Driver<'_> {
    pub fn start_job(&mut self, connection: u64, job: Job) {
        let token = self.token();
        let timeout = match self.world.healing {
            true => MAX_TIMEOUT,
            false => self
                .load
                .rng
                .log_within(self.load.settings.min_timeout..MAX_TIMEOUT),
        };
        let deadline = self.now * MS + timeout;
        let event = match job {
            Job::Propose(command) => {
                if let Ok(Command::Write(batch)) = Command::decode(&command) {
                    let executed = self.world.checker.machines.zookeeper.executions(connection).len();
                    self.load.wire(connection).proposed_writes = Some(executed + batch.requests.len());
                }
                Event::Propose {
                    token,
                    command,
                    deadline,
                }
            }
            Job::Sync => Event::Read {
                token,
                forward: true,
                deadline,
            },
            Job::Read(reads) => {
                let delay = self.load.rng.log_within(US..5 * MS);
                return self.wait(connection, Running::Reads(reads), delay);
            }
        };
        self.task(connection).job = Some(Running::Asked(token));
        let (id, run) = (self.id, self.run);
        self.world.after(0, Happening::Completion { id, run, event });
    }

    fn wait(&mut self, connection: u64, job: Running, delay: u64) {
        self.task(connection).job = Some(job);
        self.after(delay, Work::Job(connection));
    }

    /// Ends the job that waits for this token. Returns its connection, unless that is closed.
    fn answered(&mut self, token: Token) -> Option<u64> {
        let mut tasks = self.member.tasks.iter_mut();
        let (connection, task) =
            tasks.find(|(_, task)| matches!(task.job, Some(Running::Asked(asked)) if asked == token))?;
        task.job = None;
        Some(*connection)
    }

    pub fn proposed(&mut self, token: Token, outcome: &Outcome) -> Result<(), Failure> {
        let Some(connection) = self.answered(token) else {
            return Ok(());
        };
        let outcome = match outcome {
            Outcome::Written(Ok(_)) => Proposal::Applied,
            Outcome::Unknown => Proposal::Unknown,
            Outcome::NotDone => {
                self.load.count("proposals not executed");
                self.wait(connection, Running::NotExecuted, RETRY);
                return Ok(());
            }
            other => panic!("a proposal ends with {other:?}"),
        };
        self.note(connection, format_args!("has proposed: {outcome:?}"));
        self.member.sessions.proposed(ConnectionId(connection), outcome);
        self.poll(connection)
    }

    pub fn synced(&mut self, token: Token, revision: Option<i64>) -> Result<(), Failure> {
        let Some(connection) = self.answered(token) else {
            return Ok(());
        };
        let Some(revision) = revision else {
            self.wait(connection, Running::Postponed, RETRY);
            return Ok(());
        };
        self.member
            .sessions
            .synced(ConnectionId(connection), revision, self.now);
        self.poll(connection)
    }

    pub fn continue_job(&mut self, connection: u64) -> Result<(), Failure> {
        let id = ConnectionId(connection);
        let Some(job) = self
            .member
            .tasks
            .get_mut(&connection)
            .and_then(|task| task.job.take())
        else {
            return Ok(());
        };
        match job {
            Running::Asked(_) => unreachable!("the node's answer continues this job"),
            Running::NotExecuted => self.member.sessions.proposed(id, Proposal::NotExecuted),
            Running::Postponed => self.member.sessions.postponed(id),
            Running::Reads(reads) => self.read(connection, reads)?,
            Running::Long {
                read,
                view,
                is_overtaken,
            } => {
                let result = self.read_store(connection, move |_| {
                    match read.execute(view.tree(), Limit::NONE) {
                        Ok(reply) => Ok(reply),
                        Err(ListError::Store(error)) => Err(error),
                        Err(error) => panic!("a read without a limit fails: {error}"),
                    }
                });
                if let Some(reply) = result? {
                    self.load.count(if is_overtaken {
                        "long reads overtaken by output"
                    } else {
                        "long reads"
                    });
                    self.member.sessions.finish_long_read(id, reply, self.now);
                }
            }
        }
        self.poll(connection)
    }

    fn read(&mut self, connection: u64, mut reads: Reads) -> Result<(), Failure> {
        let stalled_until = self
            .world
            .process(self.id)
            .expect("it is running")
            .machine_stalled_until;
        if stalled_until > self.world.now {
            self.wait(connection, Running::Reads(reads), 100 * MS);
            return Ok(());
        }
        let limit = self.load.settings.read_limit;
        let view = self.read_store(connection, |kv| {
            reads.execute(kv.tree(), limit)?;
            Ok(reads.is_long().then(|| kv.read_view()))
        })?;
        let Some(view) = view else {
            return Ok(());
        };
        let long = self
            .member
            .sessions
            .finish_reads(ConnectionId(connection), reads, self.now);
        if let Some((read, view)) = long.zip(view) {
            let delay = self.load.rng.log_within(MS..300 * MS);
            self.wait(
                connection,
                Running::Long {
                    read,
                    view,
                    is_overtaken: false,
                },
                delay,
            );
        }
        Ok(())
    }

    /// Closes the connection if the store cannot be read. Only a fault of the disk excuses that.
    fn read_store<T>(
        &mut self,
        connection: u64,
        read: impl FnOnce(&Kv) -> Result<T, Error>,
    ) -> Result<Option<T>, Failure> {
        let (world, id) = (&mut *self.world, self.id);
        let kv = &world.process(id).expect("it is running").kv;
        let result = catch(|| Ok(read(kv)));
        match world.settle(id, result)? {
            Some(Ok(value)) => return Ok(Some(value)),
            None => {}
            Some(Err(Error::Storage(why))) if world.hosts[&id].disk.has_faulted() && is_disk_error(&why) => {}
            Some(Err(Error::Storage(why))) if world.hosts[&id].in_store => {
                world.names_damage(id, &why)?;
                world.read_store_damage(id, &why);
            }
            Some(Err(error)) => return Err(Failure::Crash(format!("n{id} reading the tree: {error}"))),
        }
        self.close(connection);
        Ok(None)
    }
}
