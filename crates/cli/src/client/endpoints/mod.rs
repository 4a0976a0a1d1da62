//! `quorate endpoint …`: asks each endpoint separately. If one does not answer, the command names it and
//! fails. Each command has its own file; this one has what they share.

mod compare;
mod hashkv;
mod health;
mod live;
mod status;

use super::etcdctl::text::{Lines, bordered, rows};
use super::{Cluster, Failure, Fault, members};
use crate::args::cluster::EndpointArgs;
use crate::args::{ClientArgs, EndpointCommand, Form, WriteOut};
use crate::output;
pub use compare::{Comparison, compare};
pub use status::status;

/// The text below the options in `quorate status --help`.
pub const STATUS_HELP: &str = "\
Examples:
  quorate status --cluster
  quorate status --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379

VERSION is Quorate's version, or without the root role that of the etcd API. BEHIND is the number of committed entries that the member has \
still not applied after 200 ms ('-' if none). The quota and the backup are shown only to users with the root role.

The exit code is 0 if every endpoint responds, even without a leader; 'quorate endpoint health' and \
'quorate doctor' fail in that case.";

/// `quorate endpoint …`
pub async fn endpoint(command: EndpointCommand) -> Result<(), Failure> {
    match command {
        EndpointCommand::Health(args) => health::health(args).await,
        EndpointCommand::Live(args) => live::live(args).await,
        EndpointCommand::Status(args) => status(args).await,
        EndpointCommand::Hashkv(args) => hashkv::hashkv(args).await,
    }
}

/// The cluster at the endpoints that are to be asked: those of the options, or with `--cluster` those that
/// the members name.
pub async fn cluster_to_ask(args: &EndpointArgs) -> Result<Cluster, Failure> {
    expand(&Cluster::new(&args.client)?, args).await
}

/// Like [`cluster_to_ask`], with the cluster that the options name.
async fn expand(cluster: &Cluster, args: &EndpointArgs) -> Result<Cluster, Failure> {
    if !args.cluster {
        return Ok(cluster.clone());
    }
    let members = members::listed(cluster).await?.members;
    let urls: Vec<String> = members
        .into_iter()
        .flat_map(|member| member.client_ur_ls)
        .collect();
    Ok(cluster.at(&urls))
}

/// What one endpoint gave, in all forms of the output.
trait EndpointAnswer: Sized {
    /// The headings of etcdctl's table.
    const HEADINGS: &'static [&'static str];

    /// The table for people.
    fn for_people(answers: &[Self]) -> String;

    /// A row of etcdctl's table.
    fn row(&self) -> Vec<String>;

    /// `-w fields`.
    fn fields(&self, to: &mut Lines);

    /// `-w json`.
    fn etcdctls_json(&self) -> String;

    /// `-o json`.
    fn json(&self) -> String;
}

/// Prints what the endpoints gave in the form that the options ask for.
fn print<A: EndpointAnswer>(args: &ClientArgs, answers: &[A]) -> Result<(), Failure> {
    let list = |json: fn(&A) -> String| {
        let answers: Vec<String> = answers.iter().map(json).collect();
        output::readable_json(&format!("[{}]\n", answers.join(",")))
    };
    let table = || (A::HEADINGS, answers.iter().map(A::row).collect());
    let text = match args.form() {
        Form::People if answers.is_empty() => String::new(),
        Form::People => A::for_people(answers),
        Form::Json => list(A::json),
        Form::Etcdctl(WriteOut::Json) => list(A::etcdctls_json),
        Form::Etcdctl(WriteOut::Table) => bordered(&table()),
        Form::Etcdctl(WriteOut::Simple) => rows(&table()),
        Form::Etcdctl(WriteOut::Protobuf) => {
            return Err(Failure::usage(
                "-w protobuf is not supported for endpoint commands; use -w json",
            ));
        }
        Form::Etcdctl(WriteOut::Fields) => {
            let mut lines = Lines {
                hex: args.hex,
                ..Lines::default()
            };
            for answer in answers {
                answer.fields(&mut lines);
                lines.line("");
            }
            output::print(&lines.out);
            return Ok(());
        }
    };
    output::print(text.as_bytes());
    Ok(())
}

/// Asks the endpoints one after the other. Returns the answers, and the endpoints that gave none.
async fn ask_each<A>(cluster: &Cluster, ask: impl AsyncFn(&str) -> Result<A, Fault>) -> (Vec<A>, Failed) {
    let (mut answers, mut failed) = (Vec::new(), Failed::default());
    for endpoint in cluster.endpoints() {
        match ask(endpoint).await {
            Ok(answer) => answers.push(answer),
            Err(fault) => failed.add(endpoint, &fault),
        }
    }
    (answers, failed)
}

/// Endpoints that gave no answer.
#[derive(Default)]
struct Failed {
    lines: Vec<String>,
    unreachable: bool,
}

impl Failed {
    fn add(&mut self, endpoint: &str, fault: &Fault) {
        self.unreachable |= !fault.is_answer();
        self.lines.push(format!("{endpoint}: {}", fault.text()));
    }

    fn result(self) -> Result<(), Failure> {
        match (self.lines.is_empty(), self.unreachable) {
            (true, _) => Ok(()),
            (false, false) => Err(Failure::refused(self.lines.join("\n"))),
            (false, true) => Err(Failure::unreachable(self.lines.join("\n"))),
        }
    }
}
