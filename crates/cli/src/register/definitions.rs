//! Reads the configuration files of a Consul agent, and makes requests of the definitions in them. The API accepts the
//! files' field names, so this only gathers each service's checks and finds what Quorate cannot do.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use crate::output::counted;

type Fields = Map<String, Value>;

const MAX_FILE_BYTES: u64 = 4 << 20;
/// The most brackets and operators in an HCL file, which is enough for several hundred services.
const MAX_HCL_MARKS: usize = 10_000;
const STACK_PER_MARK: usize = 96 << 10;
/// The kinds of checks that need an agent.
const LOCAL_CHECKS: [&str; 9] = [
    "args",
    "script",
    "scriptargs",
    "dockercontainerid",
    "aliasservice",
    "aliasnode",
    "udp",
    "h2ping",
    "osservice",
];
/// Fields without which a definition still works.
const DROPPED: [&str; 3] = ["token", "outputmaxsize", "locality"];

/// A request for the agent API.
#[derive(Debug)]
pub struct Registration {
    pub subject: String,
    pub path: &'static str,
    pub body: Value,
    /// Why it must not be sent.
    pub problem: Option<String>,
}

/// What a set of files defines.
#[derive(Debug)]
pub struct Definitions {
    pub registrations: Vec<Registration>,
    /// What is dropped without harm.
    pub notes: Vec<String>,
}

/// Consul ignores case and underscores in the names of fields.
fn normalized(fields: Fields) -> Fields {
    let pairs = fields.into_iter().filter(|(_, value)| !value.is_null());
    pairs
        .map(|(name, value)| (name.replace('_', "").to_ascii_lowercase(), value))
        .collect()
}

/// Takes the definitions under a name and its plural. Each may be an object or a list of them.
fn take(fields: &mut Fields, name: &str) -> Result<Vec<Fields>, String> {
    let mut found = Vec::new();
    for value in [fields.remove(name), fields.remove(&format!("{name}s"))]
        .into_iter()
        .flatten()
    {
        let items = if let Value::Array(items) = value {
            items
        } else {
            vec![value]
        };
        for item in items {
            let Value::Object(item) = item else {
                return Err(format!("a {name} must be an object"));
            };
            found.extend((!item.is_empty()).then(|| normalized(item)));
        }
    }
    Ok(found)
}

fn text<'a>(fields: &'a Fields, names: &[&str]) -> &'a str {
    let texts = names.iter().filter_map(|name| fields.get(*name)?.as_str());
    texts
        .into_iter()
        .find(|text| !text.is_empty())
        .unwrap_or_default()
}

fn is_set(fields: &Fields, name: &str) -> bool {
    fields
        .get(name)
        .is_some_and(|value| *value != "" && value.as_array().is_none_or(|items| !items.is_empty()))
}

/// The parser of HCL is recursive, so it gets a stack that fits the text if nothing in it were ever closed.
fn parse_hcl(text: &str) -> Result<Fields, String> {
    let marks = text
        .bytes()
        .filter(|byte| b"{[(!-?+*/%<>&|.".contains(byte))
        .count();
    if marks > MAX_HCL_MARKS {
        return Err("the file is too large for HCL; split it, or use JSON".to_owned());
    }
    let thread = std::thread::Builder::new().stack_size((marks + 32) * STACK_PER_MARK);
    std::thread::scope(|scope| {
        let parser = thread.spawn_scoped(scope, || {
            let fields: Fields = hcl::from_str(text).map_err(|error| error.to_string())?;
            // The other thread's stack suffices only for what JSON's parser accepts.
            serde_json::from_str(&Value::Object(fields).to_string())
                .map_err(|_| "it is nested too deeply".to_owned())
        });
        parser
            .map_err(|error| error.to_string())?
            .join()
            .expect("the parser does not panic")
    })
}

fn parse(path: &Path) -> Result<Fields, String> {
    let mut text = String::new();
    let read = fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text));
    if read.map_err(|error| error.to_string())? as u64 > MAX_FILE_BYTES {
        return Err("the file is larger than 4 MiB".to_owned());
    }
    let text = text.trim_start_matches('\u{feff}');
    let fields = if text.trim_start().starts_with('{') {
        serde_json::from_str(text).map_err(|error| error.to_string())
    } else {
        parse_hcl(text)
    };
    fields.map(normalized)
}

/// As for an agent, a directory stands for its `.json` and `.hcl` files in the order of their names.
fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = fs::read_dir(path)?
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| !file.is_dir() && file.extension().is_some_and(|end| end == "json" || end == "hcl"));
    files.sort();
    Ok(files)
}

impl Definitions {
    /// Fails if a file cannot be read, since it may have a check for a service in another.
    pub fn read(paths: &[PathBuf]) -> Result<Definitions, String> {
        let mut all = Definitions {
            registrations: Vec::new(),
            notes: Vec::new(),
        };
        let (mut services, mut checks) = (Vec::new(), Vec::new());
        for path in paths {
            for file in files(path).map_err(|error| format!("cannot read {}: {error}", path.display()))? {
                let mut gather = || {
                    let mut fields = parse(&file)?;
                    for mut service in take(&mut fields, "service")? {
                        services.push((take(&mut service, "check")?, service));
                    }
                    checks.extend(take(&mut fields, "check")?);
                    Ok::<_, String>(fields)
                };
                let rest = gather().map_err(|error| format!("cannot read {}: {error}", file.display()))?;
                if !rest.is_empty() {
                    let names = Vec::from_iter(rest.keys().map(String::as_str)).join(", ");
                    all.notes.push(format!(
                        "{} has settings for the agent, which are ignored: {names}",
                        file.display()
                    ));
                }
            }
        }
        if services.is_empty() && checks.is_empty() {
            return Err("these files define no service or check".to_owned());
        }
        for (own, service) in services {
            let id = text(&service, &["id", "name"]).to_owned();
            let separate = checks.extract_if(.., |check| !id.is_empty() && text(check, &["serviceid"]) == id);
            all.add_service(&id, service, own, separate.collect());
        }
        for mut check in checks {
            let subject = format!("check {}", text(&check, &["id", "checkid", "name"]));
            let problem = all.examine(&subject, &mut check);
            all.registrations.push(Registration {
                subject,
                path: "check/register",
                body: check.into(),
                problem,
            });
        }
        Ok(all)
    }

    /// All checks go in one request, so that the service never passes without one of them.
    fn add_service(&mut self, id: &str, mut service: Fields, mut checks: Vec<Fields>, separate: Vec<Fields>) {
        let (subject, count) = (format!("service {id}"), checks.len());
        // Clients send heartbeats to these IDs, so they must be those that the agent has chosen.
        for (number, check) in (1..)
            .zip(&mut checks)
            .filter(|(_, check)| text(check, &["id", "checkid"]).is_empty())
        {
            let suffix = if count > 1 {
                format!(":{number}")
            } else {
                String::new()
            };
            check.insert("id".to_owned(), format!("service:{id}{suffix}").into());
        }
        for mut check in separate {
            check.insert("id".to_owned(), text(&check, &["id", "checkid", "name"]).into());
            checks.push(check);
        }
        let mut problem = self.examine(&subject, &mut service);
        for check in &mut checks {
            let name = format!("check {}", text(check, &["id", "checkid"]));
            let own = self
                .examine(&name, check)
                .map(|problem| format!("{name}: {problem}"));
            problem = problem.or(own);
        }
        if checks.is_empty() && problem.is_none() {
            self.notes.push(format!(
                "{subject} has no check, so nothing notices when its host dies"
            ));
        }
        let subject = format!("{subject} with {}", counted(checks.len(), "check", "checks"));
        service.insert("checks".to_owned(), checks.into());
        self.registrations.push(Registration {
            subject,
            path: "service/register?replace-existing-checks=true",
            body: service.into(),
            problem,
        });
    }

    /// Drops the fields that do not matter, and returns why the rest cannot be registered.
    fn examine(&mut self, subject: &str, fields: &mut Fields) -> Option<String> {
        for name in DROPPED.into_iter().filter(|name| fields.remove(*name).is_some()) {
            self.notes
                .push(format!("the field {name} of {subject} is ignored"));
        }
        // Consul's JSON may have a list with one object where HCL has a block.
        for name in ["meta", "weights", "taggedaddresses", "header"] {
            if let Some(value) = fields.get_mut(name)
                && let Some([only]) = value.as_array().map(Vec::as_slice)
            {
                *value = only.clone();
            }
        }
        if let Some(name) = LOCAL_CHECKS.into_iter().find(|name| is_set(fields, name)) {
            return Some(format!(
                "a check with {name} needs an agent; use TTL, HTTP, TCP or gRPC"
            ));
        }
        let is_empty = |name: &&str| {
            fields
                .get(*name)
                .and_then(Value::as_object)
                .is_some_and(Map::is_empty)
        };
        let mut mesh = ["kind", "connect", "proxy"]
            .into_iter()
            .filter(|name| !is_empty(name));
        mesh.find(|name| is_set(fields, name))
            .map(|name| format!("its field {name} needs the service mesh"))
    }
}
