//! Reads the configuration files of a Consul agent, and makes requests of the definitions in them. The API accepts the
//! files' field names, so this only gathers each service's checks and finds what Quorate cannot do.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::address::HostAddress;
use super::syntax;
use crate::output::counted;

type Fields = Map<String, Value>;

const MAX_FILE_BYTES: u64 = 4 << 20;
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
const SUPPORTED: &str = "service services check checks id name tags address port meta taggedaddresses weights \
    enabletagoverride checkid serviceid notes status ttl http tcp grpc grpcusetls interval timeout method header body \
    tlsskipverify tlsservername disableredirects successbeforepassing failuresbeforewarning failuresbeforecritical \
    deregistercriticalserviceafter";
const MESH: [&str; 3] = ["kind", "connect", "proxy"];
/// Fields without which a definition still works.
const DROPPED: [&str; 3] = ["token", "outputmaxsize", "locality"];

/// A request for the agent API.
#[derive(Debug)]
pub struct Registration {
    pub subject: String,
    /// The ID, if it is a service.
    pub service: Option<String>,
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

/// A check with the ID that an agent gives it. Clients send their heartbeats to that.
struct Check {
    id: String,
    /// The ID of its service, unless it is a check of the host.
    owner: Option<String>,
    fields: Fields,
    problem: Option<String>,
}

/// The definitions in the order in which an agent loads them.
#[derive(Default)]
struct Files {
    /// The last definition of each ID.
    services: Vec<(String, Fields)>,
    /// The checks inside all definitions of services, including overridden ones.
    nested: Vec<Check>,
    separate: Vec<Check>,
    address: HostAddress,
}

/// Consul ignores case and underscores in the names of fields. Unknown names stay as they are, for messages.
fn normalized(fields: Fields) -> Fields {
    let mut all = Fields::new();
    for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
        let plain = name.replace('_', "").to_ascii_lowercase();
        let name = if is_supported(&plain)
            || [&LOCAL_CHECKS[..], &DROPPED, &MESH]
                .concat()
                .contains(&&plain[..])
        {
            plain
        } else {
            name
        };
        let value = match all.remove(&name) {
            Some(earlier) => [syntax::items(earlier), syntax::items(value)].concat().into(),
            None => value,
        };
        all.insert(name, value);
    }
    all
}

fn is_supported(name: &str) -> bool {
    SUPPORTED.split_whitespace().any(|known| known == name)
}

/// Takes the definitions under the plural of a name, then under the name, as an agent does. Each may be an object or a list of them.
fn take(fields: &mut Fields, name: &str) -> Result<Vec<Fields>, String> {
    let mut found = Vec::new();
    for value in [fields.remove(&format!("{name}s")), fields.remove(name)]
        .into_iter()
        .flatten()
    {
        for item in syntax::items(value) {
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
    match fields.get(name) {
        None => false,
        Some(Value::Array(items)) => !items.is_empty(),
        Some(Value::Object(fields)) => !fields.is_empty(),
        Some(value) => *value != "" && *value != false,
    }
}

fn parse(path: &Path) -> Result<Fields, String> {
    let mut bytes = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? as u64 > MAX_FILE_BYTES {
        return Err("the file is larger than 4 MiB".to_owned());
    }
    let text = crate::text::decode(&bytes).map_err(|error| error.to_string())?;
    syntax::parse(&text)
        .map(normalized)
        .map_err(|error| error.to_string())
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

impl Check {
    fn new(fields: Fields, default_id: &str, owner: Option<String>) -> Check {
        let id = Some(text(&fields, &["id", "checkid"])).filter(|id| !id.is_empty());
        Check {
            id: id.unwrap_or(default_id).to_owned(),
            owner,
            fields,
            problem: None,
        }
    }
}

impl Files {
    /// Returns the settings that it does not use.
    fn add(&mut self, file: &Path) -> Result<Fields, String> {
        let mut fields = parse(file)?;
        for mut service in take(&mut fields, "service")? {
            let (id, checks) = (
                text(&service, &["id", "name"]).to_owned(),
                take(&mut service, "check")?,
            );
            let is_numbered = checks.len() > 1;
            for (number, check) in (1..).zip(checks) {
                let default_id = if is_numbered {
                    format!("service:{id}:{number}")
                } else {
                    format!("service:{id}")
                };
                self.nested.push(Check::new(check, &default_id, Some(id.clone())));
            }
            self.services.retain(|(earlier, _)| *earlier != id);
            self.services.push((id, service));
        }
        for check in take(&mut fields, "check")? {
            let [name, owner] = ["name", "serviceid"].map(|field| text(&check, &[field]).to_owned());
            self.separate
                .push(Check::new(check, &name, (!owner.is_empty()).then_some(owner)));
        }
        self.address.take_from(&mut fields);
        Ok(fields)
    }
}

impl Definitions {
    /// Fails if a file cannot be read, since it may have a check for a service in another.
    pub fn read(paths: &[PathBuf]) -> Result<Definitions, String> {
        let mut all = Definitions {
            registrations: Vec::new(),
            notes: Vec::new(),
        };
        let mut found = Files::default();
        for path in paths {
            for file in files(path).map_err(|error| format!("cannot read {}: {error}", path.display()))? {
                let rest = found
                    .add(&file)
                    .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
                if !rest.is_empty() {
                    let names = Vec::from_iter(rest.keys().map(String::as_str)).join(", ");
                    all.notes.push(format!(
                        "{} has settings for the agent, which are ignored: {names}",
                        file.display()
                    ));
                }
            }
        }
        if found.services.is_empty() && found.separate.is_empty() {
            return Err("these files define no service or check".to_owned());
        }
        found.nested.append(&mut found.separate);
        let mut checks = all.with_unique_ids(found.nested);
        for (id, service) in found.services {
            let own = checks
                .extract_if(.., |check| check.owner.as_ref() == Some(&id))
                .collect();
            all.add_service(id, service, own, &found.address);
        }
        for mut check in checks {
            let subject = format!("check {}", check.id);
            let problem = all.examine(&subject, &mut check.fields).or(check.problem);
            all.registrations.push(Registration {
                subject,
                service: None,
                body: check.fields.into(),
                problem,
            });
        }
        Ok(all)
    }

    /// The last check with an ID gets it. That overrides an earlier check of the same owner, but must not leave another
    /// owner without its check.
    fn with_unique_ids(&mut self, checks: Vec<Check>) -> Vec<Check> {
        let (mut unique, mut owners) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for mut check in checks.into_iter().rev() {
            let (id, owner) = (&check.id, check.owner.as_deref().unwrap_or("host"));
            let later = owners.entry(id.clone()).or_default();
            if !id.is_empty() && !later.is_empty() {
                if later.contains(&check.owner) {
                    self.notes.push(format!(
                        "check {id} of {owner} is overridden by a later definition"
                    ));
                    continue;
                } else if is_set(&check.fields, "ttl") {
                    check.problem =
                        Some("a later check has the same ID, and would get its heartbeats".to_owned());
                } else {
                    self.notes.push(format!(
                        "check {id} of {owner} has the ID {id}@{owner}, since a later check has the same ID"
                    ));
                    check.id = format!("{id}@{owner}");
                }
            }
            later.push(check.owner.clone());
            check.fields.insert("id".to_owned(), check.id.clone().into());
            unique.push(check);
        }
        unique.reverse();
        unique
    }

    /// All checks go in one request, so that the service never passes without one of them.
    fn add_service(&mut self, id: String, mut service: Fields, mut checks: Vec<Check>, host: &HostAddress) {
        let subject = format!("service {id}");
        let unnamed = (!is_set(&service, "name")).then(|| "it has no name".to_owned());
        let mut problem = self.examine(&subject, &mut service).or(unnamed);
        if !is_set(&service, "address") {
            problem = problem.or(host.fill_in(&mut service).err().map(|error| error.to_string()));
        }
        for check in &mut checks {
            let name = format!("check {}", check.id);
            let own = self.examine(&name, &mut check.fields).or(check.problem.take());
            problem = problem.or(own.map(|problem| format!("{name}: {problem}")));
        }
        if checks.is_empty() && problem.is_none() {
            self.notes.push(format!(
                "{subject} has no check, so nothing notices when its host dies"
            ));
        }
        if !is_set(&service, "address") && problem.is_none() {
            self.notes.push(format!(
                "{subject} gets the address from which this command connects, since no file has advertise_addr"
            ));
        }
        let subject = format!("{subject} with {}", counted(checks.len(), "check", "checks"));
        service.insert(
            "checks".to_owned(),
            checks.into_iter().map(|check| check.fields).collect(),
        );
        self.registrations.push(Registration {
            subject,
            service: Some(id),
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
        if let Some(name) = MESH.into_iter().find(|name| is_set(fields, name)) {
            return Some(format!("its field {name} needs the service mesh"));
        }
        if let Some(name) = fields
            .keys()
            .find(|name| !is_supported(name) && is_set(fields, name))
        {
            return Some(format!("its field {name} is unknown or not supported"));
        }
        let is_probe = ["http", "tcp", "grpc"]
            .into_iter()
            .any(|name| is_set(fields, name));
        (is_probe && !is_set(fields, "interval")).then(|| "it has no interval".to_owned())
    }
}
