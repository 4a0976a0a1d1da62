//! Reads the configuration files of a Consul agent, and makes requests of the definitions in them. The API accepts the
//! files' field names, so this only gathers each service's checks and finds what Quorate cannot do.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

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

/// Takes the definitions under a name and its plural. Each may be an object or a list of them.
fn take(fields: &mut Fields, name: &str) -> Result<Vec<Fields>, String> {
    let mut found = Vec::new();
    for value in [fields.remove(name), fields.remove(&format!("{name}s"))]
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
    let mut text = String::new();
    let read = fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text));
    if read.map_err(|error| error.to_string())? as u64 > MAX_FILE_BYTES {
        return Err("the file is larger than 4 MiB".to_owned());
    }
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
        let unnamed = (!is_set(&service, "name")).then(|| "it has no name".to_owned());
        let mut problem = self.examine(&subject, &mut service).or(unnamed);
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
